/**
 * Measures published ports and a floating address on installed hosts. Hosts 1 and 2 are the entry hosts, and
 * also run HAProxy and keepalived. Host 3 has the backends, and the client is beyond the router.
 */
import { mkdir, mkdtemp, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { CHECKOUT } from '../packaging/tree.ts'
import { execCommand } from '../src/base/exec.ts'
import { collectOutput, firstLine } from '../testbed/host/host-process.ts'
import { Lan } from '../testbed/lan/lan.ts'
import { addOutsideClient, configure, FLOATING, FROM_OUTSIDE } from '../testbed/lan/outside.ts'
import { killProcesses } from '../testbed/sandbox/processes.ts'
import { buildLoad, type LoadResult, PROGRAM } from './load.ts'
import { formatRatio, formatSpread, summarize, summarizeRatios } from './numbers.ts'
import type { BenchSandbox } from './places.ts'
import type { Measure, Settings } from './settings.ts'
import type { Row } from './table.ts'

const CLIENTS = 16
const SLICES_PER_REPEAT = 2
const TICKS_PER_SECOND = 100

/** Each path has its own backend port, because connections in TIME_WAIT would stall another path. */
const BACKENDS = [
  { network: 'navstar', title: 'overlay backend', published: 8001, proxied: 8002 },
  { network: 'host', title: 'host-network backend', published: 8003, proxied: 8004 },
] as const
const DIRECT_PORT = 8005

const VRRP_INSTANCES = [
  { title: 'keepalived, 1 s', address: '10.99.0.51', options: 'advert_int 1' },
  { title: 'keepalived, 0.2 s', address: '10.99.0.52', options: 'version 3\n  advert_int 0.2' },
] as const

/** Like navstar, keepalived leaves an address with its holder when another host returns. */
const KEEPALIVED_CONFIG = VRRP_INSTANCES.map(
  ({ address, options }, at) => `vrrp_instance v${at} {
  interface eth0
  virtual_router_id ${at + 1}
  nopreempt
  ${options}
  virtual_ipaddress {
    ${address}
  }
}
`,
).join('')

export const measureIngress: Measure = async (sandbox, settings) => {
  await buildLoad()
  const lan = await Lan.start(3)
  try {
    await setUp(lan)
    return [...(await measureCost(lan, settings)), ...(await measureOutage(lan, sandbox, settings))]
  } finally {
    await killProcesses(sandbox.cgroup)
    await lan.close()
  }
}

async function setUp(lan: Lan): Promise<void> {
  await addOutsideClient(lan)
  await lan.createCluster()
  let config =
    'defaults\n  mode tcp\n  timeout connect 5s\n  timeout client 1m\n  timeout server 1m\n'
  for (const { network, published, proxied } of BACKENDS) {
    const address = await lan.host(3).sh(`
      docker run -di --name on-${network} --network ${network} -v '${CHECKOUT}:${CHECKOUT}:ro' \\
        --expose ${published} -l VIP_0=/on-${network}:${published} -l VIP_0_PUBLISH=${published} \\
        busybox '${PROGRAM}' serve ${published} ${proxied} ${DIRECT_PORT} >/dev/null
      docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' on-${network}`)
    const server = network === 'host' ? '10.99.0.3' : address
    config += `listen on-${network}\n  bind :${proxied}\n  server one ${server}:${proxied}\n`
  }
  const ports = BACKENDS.map(({ published }) => published)
  for (const host of [lan.host(1), lan.host(2)]) {
    await host.write('/etc/haproxy/haproxy.cfg', config)
    await host.sh('systemctl --quiet enable --now haproxy')
    await configure(host, [`publish-ports: [${ports}]`, `floating-addresses: [${FLOATING[4]}]`])
  }
  await awaitEntryHosts(lan)
}

/** Waits until one entry host holds the address, the other is its standby, and neither masquerades. */
async function awaitEntryHosts(lan: Lan): Promise<void> {
  const isSettled = `navstar status --cluster && navstar nodes ingress | grep held | grep standby &&
    ! { ${BACKENDS.map(({ network }) => `navstar services show on-${network};`).join(' ')} } | grep -E "masqueraded|not published"`
  await lan.host(3).sh(`timeout 90 sh -c 'until ${isSettled}; do sleep 0.5; done'`)
}

async function measureCost(lan: Lan, { repeats, seconds, say }: Settings): Promise<Row[]> {
  const direct = `10.99.0.3:${DIRECT_PORT}`
  const onEntry = (port: number) => `10.99.0.1:${port}`
  const targets = [
    direct,
    ...BACKENDS.flatMap((each) => [each.published, each.proxied].map(onEntry)),
  ]
  const rates = new Map(targets.map((target) => [target, [] as number[]]))
  for (const target of targets) await runSlice(lan, target, 0.5)
  for (let slice = 0; slice < repeats * SLICES_PER_REPEAT; slice++) {
    for (const target of slice % 2 === 0 ? targets : targets.toReversed())
      rates.get(target)?.push(await runSlice(lan, target, seconds / SLICES_PER_REPEAT))
    say(`connections per CPU second: ${[...rates.values()].map((each) => each.at(-1)?.toFixed())}`)
  }
  const compare = (title: string, port: number, name: string, baseline: string): Row => {
    const [own = [], other = []] = [rates.get(onEntry(port)), rates.get(baseline)]
    return {
      measure: `new connections per CPU second, ${title}`,
      subject: 'published port',
      value: formatSpread(summarize(own)),
      baseline: `${name} ${formatSpread(summarize(other))}`,
      ratio: formatRatio(summarizeRatios(own, other)),
    }
  }
  return BACKENDS.flatMap(({ network, title, published, proxied }) => [
    { ...compare(title, published, 'HAProxy', onEntry(proxied)), target: '> 1' },
    ...(network === 'host' ? [compare(title, published, 'direct', direct)] : []),
  ])
}

/**
 * Returns the connections per second of the whole machine's CPU time. The hosts share one kernel, which
 * charges the forwarding of a packet to its sender, so no host has a CPU time of its own.
 *
 * **Source:** proc(5), `/proc/stat`
 */
async function runSlice(lan: Lan, target: string, seconds: number): Promise<number> {
  const ticks =
    'read _ user nice system _ _ irq softirq _ </proc/stat; echo $((user + nice + system + irq + softirq))'
  const load = `timeout 30 '${PROGRAM}' crr ${target} ${CLIENTS} ${seconds}`
  const output = await lan.router.sh(`${FROM_OUTSIDE} sh -e`, `${ticks}; ${load}; ${ticks}\n`)
  const [before, result = '', after] = output.split('\n')
  const { count, errors } = JSON.parse(result) as LoadResult
  if (errors > 0) throw new Error(`${errors} of ${count + errors} connections to ${target} failed`)
  return (count * TICKS_PER_SECOND) / (Number(after) - Number(before))
}

/** The entry hosts take turns: one holds all three addresses and loses power, and the other takes them. */
async function measureOutage(
  lan: Lan,
  sandbox: BenchSandbox,
  { repeats, say }: Settings,
): Promise<Row[]> {
  const { published, proxied } = BACKENDS[1]
  const targets = [
    `${FLOATING[4]}:${published}`,
    ...VRRP_INSTANCES.map(({ address }) => `${address}:${proxied}`),
  ]
  const addresses = [FLOATING[4], ...VRRP_INSTANCES.map(({ address }) => address)]
  const holdsAll = addresses
    .map((each) => `ip route show table local | grep -qF "local ${each} "`)
    .join(' && ')
  const client = ['timeout', '60', process.execPath, join(import.meta.dirname, 'outage-main.ts')]
  let holder = (await lan.host(1).sh(`ip route show table local ${FLOATING[4]}`)) === '' ? 2 : 1
  await startKeepalived(lan, sandbox, holder)
  const runs: number[][] = []
  for (let run = 0; run < 2 * repeats; run++, holder = 3 - holder) {
    await lan.host(holder).sh(`timeout 30 sh -c 'until ${holdsAll}; do sleep 0.2; done'`)
    await startKeepalived(lan, sandbox, 3 - holder)
    await awaitEntryHosts(lan)
    const child = lan.router.systemd.spawn([...FROM_OUTSIDE.split(' '), ...client, ...targets])
    const output = collectOutput(child)
    await firstLine(child, 'ready')
    await sleep(2000 + 1000 * Math.random()) // The power fails at any phase of the advertisements.
    await lan.host(holder).powerOff()
    await killProcesses(sandbox.host(`host${holder}`).cgroup)
    runs.push(JSON.parse((await output).replace('ready', '')))
    say(`outages, ms: ${runs.at(-1)?.map(Math.round)}`)
    if (run + 1 < 2 * repeats) await lan.host(holder).boot()
  }
  const [own = [], ...others] = targets.map((_, at) => runs.map((run) => run[at] ?? Number.NaN))
  return VRRP_INSTANCES.map(({ title }, at) => ({
    measure: 'outage after the holder loses power, ms',
    subject: 'floating address',
    value: formatSpread(summarize(own)),
    baseline: `${title} ${formatSpread(summarize(others[at] ?? []))}`,
    ratio: formatRatio(summarizeRatios(own, others[at] ?? [])),
    target: '≤ 3000 ms',
  }))
}

/** Runs the machine's keepalived in a host's network, so that the test hosts need not have it. */
async function startKeepalived(lan: Lan, sandbox: BenchSandbox, number: number): Promise<void> {
  const { cgroup } = sandbox.host(`host${number}`)
  const folder = await mkdtemp(join(sandbox.stateDirectory, 'keepalived-'))
  await mkdir(cgroup, { recursive: true })
  await writeFile(join(folder, 'config'), KEEPALIVED_CONFIG)
  const script = `echo $$ >${cgroup}/cgroup.procs
    exec nsenter --net --target ${lan.host(number).systemd.pid} keepalived --vrrp --no-syslog \\
      --use-file ${folder}/config --pid ${folder}/pid --vrrp_pid ${folder}/vrrp-pid`
  await execCommand('sh', ['-ec', script])
}
