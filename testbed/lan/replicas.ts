/** Replicas of nginx on installed hosts, and a client that counts what their deployments cost. */
import { join } from 'node:path'
import type { HttpLoad } from '../load/http-main.ts'
import type { Machine } from './machine.ts'

const CLIENT = join(import.meta.dirname, '../load/http-main.ts')

export interface Replica {
  readonly name: string
  /** Further arguments of `docker run`, such as labels. */
  readonly flags: string
  readonly delaySeconds?: number
}

/** Starts nginx on the overlay. It listens after its delay, and the call returns before that. */
export async function startReplica(host: Machine, replica: Replica): Promise<void> {
  const { name, flags, delaySeconds = 0 } = replica
  const command = `sh -c 'sleep ${delaySeconds}; exec nginx'`
  await host.sh(`docker run -d --network navstar --name ${name} ${flags} nginx ${command}`)
}

export async function waitUntilListening(host: Machine, name: string): Promise<void> {
  const poll = 'until curl -so /dev/null 127.0.0.1; do sleep 0.2; done'
  await host.sh(`docker exec ${name} timeout 60 sh -c '${poll}'`)
}

export interface LoadTarget {
  readonly name: string
  readonly port: number
  /** Default `/`. */
  readonly path?: string
  readonly perSecond: number
  /** A container whose network namespace the client enters. */
  readonly from?: string
}

/** Sends requests from before `event` starts until it has ended. */
export async function countDuring(
  client: Machine,
  { name, port, path = '/', perSecond, from }: LoadTarget,
  event: () => Promise<void>,
): Promise<HttpLoad> {
  const file = `/run/load-${name}-${port}-${from ?? 'host'}`
  const enter = from ? `nsenter -n -t $(docker inspect -f '{{.State.Pid}}' ${from})` : ''
  const output = client.sh(
    `${enter} '${process.execPath}' '${CLIENT}' ${name} ${port} ${path} ${perSecond} ${file}`,
  )
  try {
    await Promise.race([
      output,
      client.sh(`timeout 60 sh -c 'until [ -e ${file} ]; do sleep 0.1; done'`),
    ])
    await event()
  } finally {
    await client.sh(`rm -f ${file}`)
  }
  return JSON.parse(await output)
}
