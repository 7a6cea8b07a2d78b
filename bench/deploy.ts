/**
 * Counts what a deployment costs the clients of nginx on installed hosts. Host 1 has the clients and
 * HAProxy, and hosts 2 and 3 have the replicas. Each subject has its own replicas, and all go through
 * an event at the same time.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { Lan } from '../testbed/lan/lan.ts'
import { countDuring, startReplica, waitUntilListening } from '../testbed/lan/replicas.ts'
import type { HttpLoad } from '../testbed/load/http-main.ts'
import type { Measure } from './settings.ts'
import type { Row } from './table.ts'

const PER_SECOND = 100
/** The time after an event in which its failures still count. */
const AFTERMATH_MS = 4000

const SUBJECTS = [
  { title: 'default', id: 'plain', flags: '-l VIP_0=/plain:80', name: 'plain', port: 80 },
  {
    title: 'retry 15 s',
    id: 'retried',
    flags: '-l VIP_0=/retried:80 -l VIP_0_RETRY=15s',
    name: 'retried',
    port: 80,
  },
  { title: 'HAProxy', id: 'proxied', flags: '', name: '127.0.0.1', port: 8080 },
] as const
type Subject = (typeof SUBJECTS)[number]

/** Replica N runs on host 2 if N is odd, and otherwise on host 3. */
const REPLICAS = [1, 2, 3, 4, 5, 6]

const HAPROXY_CONFIG = `resolvers navstar
  nameserver local 198.51.100.1:53
  hold nx 1s
defaults
  mode http
  option redispatch 1
  retries 3
  timeout connect 1s
  timeout client 30s
  timeout server 30s
listen web
  bind 127.0.0.1:8080
${REPLICAS.map((n) => `  server s${n} proxied${n}.navstar.internal:80 check resolvers navstar resolve-prefer ipv4 init-addr none\n`).join('')}`

/** The operations on one subject's replicas. */
interface Replicas {
  start(number: number, delaySeconds?: number): Promise<void>
  /** Runs a command such as `stop` on the replica. */
  docker(command: string, number: number): Promise<void>
  /** Resolves once all subjects have called it, and host 3 has lost power. */
  powerOff(): Promise<void>
}

interface DeploymentEvent {
  readonly title: string
  readonly before: readonly number[]
  run(replicas: Replicas): Promise<unknown>
}

const EVENTS: readonly DeploymentEvent[] = [
  {
    title: 'scale from 1 to 3',
    before: [1],
    run: ({ start }) => Promise.all([start(2, 10), start(3, 10)]),
  },
  {
    title: 'rolling replacement',
    before: [1, 2, 3],
    run: async ({ start, docker }) => {
      for (const number of [1, 2, 3]) {
        await start(number + 3, 1)
        await docker('stop', number)
      }
    },
  },
  {
    title: 'only replica moves',
    before: [1],
    run: ({ start, docker }) => docker('stop', 1).then(() => start(2, 3)),
  },
  { title: 'replica is killed', before: [1, 2, 3], run: ({ docker }) => docker('kill', 2) },
  { title: 'host loses power', before: [1, 2, 3], run: ({ powerOff }) => powerOff() },
]

export const measureDeploy: Measure = async (_, { repeats, say }) => {
  const lan = await Lan.start(3)
  try {
    await lan.createCluster()
    await lan.host(1).write('/etc/haproxy/haproxy.cfg', HAPROXY_CONFIG)
    const rows: Row[] = []
    for (const event of EVENTS) {
      const runs: HttpLoad[][] = []
      for (let run = 0; run < repeats; run++) {
        runs.push(await runEvent(lan, event))
        say(`${event.title}: ${JSON.stringify(runs.at(-1))}`)
      }
      rows.push(...toRows(event, runs))
    }
    return rows
  } finally {
    await lan.close()
  }
}

async function runEvent(lan: Lan, { before, run }: DeploymentEvent): Promise<HttpLoad[]> {
  const [loaded, powerLoss] = [createBarrier(), createBarrier(() => lan.host(3).powerOff())]
  let isOff = false
  const replicasOf = ({ id, flags }: Subject): Replicas => {
    const hostOf = (number: number) => lan.host(3 - (number % 2))
    return {
      start: async (number, delaySeconds = 0) => {
        await startReplica(hostOf(number), { name: `${id}${number}`, flags, delaySeconds })
        await waitUntilListening(hostOf(number), `${id}${number}`)
      },
      docker: async (command, number) =>
        void (await hostOf(number).sh(`docker ${command} ${id}${number}`)),
      powerOff: () => {
        isOff = true
        return powerLoss()
      },
    }
  }
  await Promise.all(
    SUBJECTS.flatMap((each) => before.map((number) => replicasOf(each).start(number))),
  )
  await lan.host(1).sh('systemctl restart haproxy')
  await sleep(AFTERMATH_MS)
  const loads = await Promise.all(
    SUBJECTS.map((subject) =>
      countDuring(lan.host(1), { ...subject, perSecond: PER_SECOND }, async () => {
        await loaded()
        await run(replicasOf(subject))
        await sleep(AFTERMATH_MS)
      }),
    ),
  )
  if (isOff) await lan.host(3).boot()
  await Promise.all(
    [2, 3].map((number) => lan.host(number).sh('docker ps -aq | xargs -r docker rm -f')),
  )
  return loads
}

/** Returns a function that resolves once every subject has called it, and `action` has run. */
function createBarrier(action = async () => undefined as unknown): () => Promise<void> {
  const { promise, resolve } = Promise.withResolvers<unknown>()
  let missing = SUBJECTS.length
  return async () => {
    if (--missing === 0) resolve(action())
    await promise
  }
}

const FIGURES = {
  failedConnects: 'failed connects',
  failedLookups: 'failed lookups',
  lostRequests: 'accepted and lost',
  longestWaitMs: 'longest wait, ms',
} as const

function toRows({ title }: DeploymentEvent, runs: readonly HttpLoad[][]): Row[] {
  return Object.entries(FIGURES).flatMap(([figure, name]) => {
    const list = (at: number) => runs.map((run) => run[at]?.[figure as keyof HttpLoad]).join(' ')
    return SUBJECTS.slice(0, -1).map((subject, at) => ({
      measure: `${title}: ${name} in each run`,
      subject: subject.title,
      value: list(at),
      baseline: `HAProxy ${list(SUBJECTS.length - 1)}`,
    }))
  })
}
