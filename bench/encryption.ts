/**
 * Measures Redis through a VIP of an encrypted cluster. The baseline is two Docker bridges that are routed
 * over a plain WireGuard link, as in flannel. Each has its own pair of hosts, and they take turns.
 */
import { generateKeyPairSync } from 'node:crypto'
import { Lan } from '../testbed/lan/lan.ts'
import { installWireguardGo } from '../testbed/lan/wireguard.ts'
import { compare, waitForServer } from './applications.ts'
import type { Measure } from './settings.ts'
import type { Row } from './table.ts'

/** The options of `redis-benchmark`, and the number of requests that take about a second. */
const WORKLOADS = [
  { title: 'Redis requests', options: '-c 16', count: 7500 },
  { title: 'Redis connections', options: '-c 4 -k 0', count: 750 },
  { title: 'Redis requests of 1 MB', options: '-c 2 -d 1000000', count: 30 },
] as const

export const measureEncryption: Measure = async (_sandbox, { repeats, seconds, say }) => {
  const lan = await Lan.start(4)
  try {
    await installWireguardGo(lan)
    await lan.createCluster(lan.hosts.slice(0, 2))
    await lan.host(1).sh('navstar init --encrypt')
    await routeOverWireguard(lan)
    const navstar = await startRedis(lan, 1, 'navstar', 'cache')
    const routed = await startRedis(lan, 3, 'routed', '10.210.3.2')
    const rows: Row[] = []
    for (const { title, options, count } of WORKLOADS) {
      say(title)
      const [values, baselines]: [number[], number[]] = [[], []]
      for (let round = 0; round < repeats; round++) {
        values.push(await navstar(`${options} -n ${seconds * count}`))
        baselines.push(await routed(`${options} -n ${seconds * count}`))
      }
      rows.push({
        ...compare(`${title} per s, ÷ plain WireGuard`, values, baselines),
        target: '≥ 0.9',
      })
    }
    return rows
  } finally {
    await lan.close()
  }
}

/** Gives hosts 3 and 4 the Docker network `routed`, with the same WireGuard that navstar has chosen. */
async function routeOverWireguard(lan: Lan): Promise<void> {
  const keys = { 3: generateKeys(), 4: generateKeys() }
  for (const [own, peer] of [
    [3, 4],
    [4, 3],
  ] as const)
    await lan.host(own).sh(`
      ip link add wg0 type wireguard || systemd-run wireguard-go -f wg0
      timeout 60 sh -c 'until wg show wg0; do sleep 1; done'
      echo ${keys[own].privateKey} >/run/wg.key
      wg set wg0 listen-port 51820 private-key /run/wg.key peer ${keys[peer].publicKey} \\
        endpoint 10.99.0.${peer}:51820 allowed-ips 10.210.${peer}.0/24
      ip link set wg0 up mtu 1420; ip route add 10.210.${peer}.0/24 dev wg0
      docker network create --subnet 10.210.${own}.0/24 -o com.docker.network.driver.mtu=1420 \\
        -o com.docker.network.bridge.gateway_mode_ipv4=routed routed
      iptables -I DOCKER-USER -i wg0 -j ACCEPT`)
}

function generateKeys(): Record<'privateKey' | 'publicKey', string> {
  const { d = '', x = '' } = generateKeyPairSync('x25519').privateKey.export({ format: 'jwk' })
  const toBase64 = (key: string) => Buffer.from(key, 'base64url').toString('base64')
  return { privateKey: toBase64(d), publicKey: toBase64(x) }
}

/** Starts Redis on one host and a client on the next. Returns a function that measures requests per second. */
async function startRedis(lan: Lan, number: number, network: string, name: string) {
  const [run, client] = [`docker run --detach --network ${network}`, lan.host(number + 1)]
  await lan.host(number).sh(`${run} -l VIP_0=/cache:6379 redis`)
  await client.sh(`${run} --name client busybox sleep infinity`)
  const address = await waitForServer(client, name, 6379)
  return async (options: string): Promise<number> => {
    const output = await client.sh(
      `docker exec client redis-benchmark -h ${address} -t set --csv ${options}`,
    )
    return Number(/"SET","([\d.]+)"/.exec(output)?.[1])
  }
}
