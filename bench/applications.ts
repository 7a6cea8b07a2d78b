/**
 * Measures Redis, PostgreSQL and nginx with their usual load generators, between containers on two
 * installed hosts. Each network has its own pair of hosts, and the networks take turns. navstar's clients
 * use a VIP. Swarm's address the container directly, which spares them IPVS.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { Lan } from '../testbed/lan/lan.ts'
import type { Machine } from '../testbed/lan/machine.ts'
import { formatRatio, formatSpread, summarize, summarizeRatios } from './numbers.ts'
import type { Measure } from './settings.ts'
import type { Row } from './table.ts'

const NETWORKS = ['navstar', 'swarm', 'host'] as const
type Network = (typeof NETWORKS)[number]

const PORTS = { redis: 6379, postgres: 5432, nginx: 80 } as const
const CONTAINER_STARTS = 5

interface Workload {
  readonly title: string
  readonly image: keyof typeof PORTS
  command(address: string, seconds: number): string
  /** Captures the rate per second in the command's output. */
  readonly rate: RegExp
  /** The target for the ratio to Swarm. */
  readonly target?: string
}

const REDIS = { image: 'redis', rate: /"GET","([\d.]+)"/, target: '≥ 1.3' } as const

const WORKLOADS: readonly Workload[] = [
  {
    ...REDIS,
    title: 'Redis requests',
    command: (host, seconds) =>
      `redis-benchmark -h ${host} -t get -c 16 -n ${seconds * 40_000} --csv`,
  },
  {
    ...REDIS,
    title: 'Redis connections',
    command: (host, seconds) =>
      `redis-benchmark -h ${host} -t get -c 4 -k 0 -n ${seconds * 3000} --csv`,
  },
  {
    title: 'pgbench selects',
    image: 'postgres',
    command: (host, seconds) =>
      `pgbench -h ${host} -U postgres -n -S -M prepared -c 8 -T ${seconds} postgres`,
    rate: /tps = ([\d.]+)/,
  },
  {
    title: 'nginx requests',
    image: 'nginx',
    rate: /Requests\/sec: +([\d.]+)/,
    command: (host, seconds) => `wrk -t 1 -c 16 -d ${seconds} http://${host}/`,
  },
]

export const measureApplications: Measure = async (_sandbox, { repeats, seconds, say }) => {
  const lan = await Lan.start(2 * NETWORKS.length)
  try {
    const addresses = await startServers(lan)
    const rows: Row[] = []
    for (const { title, image, command, rate, target } of WORKLOADS) {
      say(title)
      const rates: Record<Network, number[]> = { navstar: [], swarm: [], host: [] }
      for (let round = 0; round < repeats; round++)
        for (const network of NETWORKS) {
          const line = command(addresses.get(`${network} ${image}`) ?? '', seconds)
          const output = await hostsOf(lan, network).client.sh(`docker exec client ${line}`)
          rates[network].push(Number(rate.exec(output)?.[1]))
        }
      rows.push(
        {
          ...compare(`${title} per s, ÷ Swarm`, rates.navstar, rates.swarm),
          ...(target && { target }),
        },
        compare(`${title} per s, ÷ host network`, rates.navstar, rates.host),
      )
    }
    return [...rows, ...(await measureStart(lan, repeats))]
  } finally {
    await lan.close()
  }
}

function hostsOf(lan: Lan, network: Network): { server: Machine; client: Machine; ip: string } {
  const number = 2 * NETWORKS.indexOf(network) + 1
  return { server: lan.host(number), client: lan.host(number + 1), ip: `10.99.0.${number}` }
}

/** Returns the address of each server, keyed as in `swarm redis`. */
async function startServers(lan: Lan): Promise<ReadonlyMap<string, string>> {
  await lan.createCluster(lan.hosts.slice(0, 2))
  const swarm = hostsOf(lan, 'swarm')
  const invitation = await swarm.server.sh(`docker swarm init --advertise-addr ${swarm.ip}`)
  await swarm.client.sh(/docker swarm join --token .*/.exec(invitation)?.[0] ?? 'false')
  await swarm.server.sh('docker network create --driver overlay --attachable swarm')
  const addresses = new Map<string, string>()
  for (const network of NETWORKS) {
    const { server, client, ip } = hostsOf(lan, network)
    const run = `docker run --detach --network ${network}`
    await client.sh(`${run} --name client busybox sleep infinity`)
    // redis-benchmark recommends this. Otherwise the later rounds run out of source ports.
    await client.sh(
      'nsenter -n -t $(docker inspect -f {{.State.Pid}} client) sysctl net.ipv4.tcp_tw_reuse=1',
    )
    for (const [image, port] of Object.entries(PORTS)) {
      const flags = `-l VIP_0=/${image}:${port} -e POSTGRES_HOST_AUTH_METHOD=trust`
      await server.sh(`${run} --name ${image} ${flags} ${image}`)
      const address = await waitForServer(client, network === 'host' ? ip : image, port)
      addresses.set(`${network} ${image}`, address)
    }
    await server.sh('until docker exec postgres pgbench --quiet --initialize; do sleep 1; done')
  }
  return addresses
}

/** Returns the server's IPv4 address, so that no workload measures the resolver. */
export async function waitForServer(client: Machine, name: string, port: number): Promise<string> {
  for (let attempts = 0; attempts < 60; attempts++) {
    const probe = `curl -4 --silent --max-time 1 -o /dev/null -w '<%{remote_ip}>' http://${name}:${port}`
    const address = /<([\d.]+)>/.exec((await client.try(`docker exec client ${probe}`)).output)?.[1]
    if (address !== undefined) return address
    await sleep(500)
  }
  throw new Error(`${name} does not accept connections`)
}

/** The daemon also follows containers on Docker's own bridge, so a host without it is a second baseline. */
async function measureStart(lan: Lan, repeats: number): Promise<Row[]> {
  const toSubject = (on: Network, network: string) => ({ on, network, timesMs: [] as number[] })
  const overlay = toSubject('navstar', 'navstar')
  const [bridge, bare] = [toSubject('navstar', 'bridge'), toSubject('host', 'bridge')]
  for (let round = 0; round < repeats * CONTAINER_STARTS; round++)
    for (const { on, network, timesMs } of [overlay, bare, bridge]) {
      const startMs = performance.now()
      await hostsOf(lan, on).client.sh(`docker run --rm --network ${network} busybox true`)
      timesMs.push(performance.now() - startMs)
    }
  return [
    {
      ...compare('docker run, ms, ÷ Docker’s bridge', overlay.timesMs, bridge.timesMs),
      target: '≤ 1.1',
    },
    compare('docker run, ms, ÷ a host without navstar', overlay.timesMs, bare.timesMs),
  ]
}

export function compare(
  measure: string,
  values: readonly number[],
  baselines: readonly number[],
): Row {
  return {
    measure,
    subject: 'navstar',
    value: formatSpread(summarize(values)),
    baseline: formatSpread(summarize(baselines)),
    ratio: formatRatio(summarizeRatios(values, baselines)),
  }
}
