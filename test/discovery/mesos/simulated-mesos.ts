/** A simulated single-host Mesos cluster that runs in this process on loopback ports. */
import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import { SimulatedMesos } from '../../../testbed/mesos/mesos.ts'
import { LOOPBACK } from '../../loopback.ts'

/** The address that the simulated agent reports. */
export const HOST = '10.0.0.1'

/** Starts the simulator for the duration of the current test. */
export async function openMesos(): Promise<{
  readonly mesos: SimulatedMesos
  readonly agentUrl: string
  readonly masterUrl: string
}> {
  const mesos = new SimulatedMesos(async (_namespace, addresses) => {
    const sockets = addresses.map(() => createServer().listen(0, LOOPBACK))
    await Promise.all(sockets.map((socket) => once(socket, 'listening')))
    return sockets
  })
  const workDirectory = await mkdtemp(join(tmpdir(), 'navstar-agent-'))
  onTestFinished(() => rm(workDirectory, { recursive: true }))
  const place = { ip: HOST, namespacePath: '', hasMaster: true, workDirectory }
  const [agentUrl = '', masterUrl = ''] = (await mesos.addHost(place)).map((at) => `http://${at}`)
  onTestFinished(() => mesos.power(HOST, 'off'))
  return { mesos, agentUrl, masterUrl }
}
