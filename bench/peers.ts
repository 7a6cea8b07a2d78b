/**
 * Compares the daemon with a real kube-proxy in nftables mode, which a real API server feeds. Both
 * serve the same services, each on a host of its own, and a client on that host judges when they work.
 */
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, renameSync, writeFileSync } from 'node:fs'
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { VIP_DNS_ZONE } from '../src/dns/zones/records.ts'
import { navstarCommand, spawnOnHost } from '../testbed/host/host-process.ts'
import {
  expectExitsIn,
  failOnCrash,
  SupervisedProcess,
} from '../testbed/host/supervised-process.ts'
import type { HostSandbox } from '../testbed/sandbox/layout.ts'
import { addClient, addNamespace, inNamespace, linkAddresses } from './network.ts'
import { digits, summarize } from './numbers.ts'
import type { ApiCall, PeerRequest, ServiceProbe } from './peers-main.ts'
import type { BenchSandbox } from './places.ts'
import { childCpuSeconds, rssMib, runsOf } from './process-usage.ts'
import type { Settings } from './settings.ts'
import type { Row } from './table.ts'

const SERVICES = 2000
const BACKENDS_PER_SERVICE = 10
const CHANGES = 8
const MAX_COLD_STARTS = 3
/** kube-proxy delays a change that follows another one within a second. */
const CHANGE_PAUSE_MS = 1500
const SETTLE_MS = 90_000
/** The window includes one of the daemon's audits. */
const WINDOW_SECONDS = 300
const NAME_SERVER = '198.51.100.1'
const SLICES = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices'
const KUBERNETES = fileURLToPath(new URL('../.build/kubernetes/bin', import.meta.url))

/** A simulated host, and a directory for its files. */
interface Place {
  readonly host: HostSandbox
  readonly directory: string
  /** The number of the host's link to the server. */
  readonly number: number
}

/** A load balancer on one host, which has not been started yet. */
interface Installation {
  readonly command: readonly string[]
  target(service: number): Pick<ServiceProbe, 'service' | 'nameServer'>
  /** Returns a function that makes `backend` the only backend of the first service. */
  prepareChange(backend: string): () => unknown
}

interface Subject {
  readonly name: string
  install(place: Place): Promise<Installation>
}

interface Running {
  readonly installation: Installation
  readonly process: SupervisedProcess
  readonly client: Send
}

type Send = (request: PeerRequest) => Promise<unknown>

export async function measurePeers(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  if (existsSync(join(KUBERNETES, 'kube-proxy')))
    return failOnCrash(() => compare(sandbox, settings))
  settings.say('peers is skipped: install micromamba, then run: node dev/prepare.ts kubernetes')
  return []
}

async function compare(sandbox: BenchSandbox, settings: Settings): Promise<Row[]> {
  const server = sandbox.host('server')
  const subjects = [
    kubeProxy(await startServer(server, sandbox.stateDirectory)),
    navstar('nftables', { isForwarding: true }),
    navstar('ebpf', { isForwarding: false }),
    navstar('ebpf', { isForwarding: true }),
  ]
  const coldStarts = subjects.map((): number[] => [])
  const running: Running[] = []
  let number = 0
  for (let left = Math.min(settings.repeats, MAX_COLD_STARTS) - 1; left >= 0; left--) {
    for (const [index, subject] of subjects.entries()) {
      const host = sandbox.host(`h${++number}`)
      const place = { host, number, directory: join(sandbox.stateDirectory, host.name) }
      const { seconds, ...started } = await startCold(subject, place, server)
      settings.say(`${subject.name} started in ${digits(seconds)} s`)
      coldStarts[index]?.push(seconds)
      if (left === 0) running.push(started)
      else await killProcesses(host)
      await sleep(CHANGE_PAUSE_MS) // The rest of this start must not slow down the next one.
    }
  }
  const changesMs: number[] = []
  for (const each of running) changesMs.push(await measureChanges(each))
  settings.say('waiting until all are idle')
  await sleep(SETTLE_MS)
  const idle = await Promise.all(running.map(({ process }) => measureIdle(process.child.pid)))
  expectExitsIn(sandbox.cgroup)
  const rowsOf = (measure: string, target: string, [baseline = 0, ...values]: number[]) =>
    values.map((value, index) => ({
      measure,
      subject: `${subjects[index + 1]?.name}`,
      value: digits(value),
      baseline: `kube-proxy ${digits(baseline)}`,
      ratio: digits(value / baseline),
      target,
    }))
  return [
    ...rowsOf(
      'cold start, s',
      'ratio ≤ 0.5',
      coldStarts.map((each) => summarize(each).median),
    ),
    ...rowsOf('one backend changes, median, ms', 'ratio ≤ 0.2', changesMs),
    ...rowsOf(
      'idle, % of a core',
      '≤ 0.5',
      idle.map(({ percent }) => percent),
    ),
    ...rowsOf(
      'resident MiB',
      '≤ 160',
      idle.map(({ residentMib }) => residentMib),
    ),
  ]
}

/** Starts a load balancer on a new host, and measures the time until its last service answers. */
async function startCold(subject: Subject, place: Place, server: HostSandbox) {
  const { host, number, directory } = place
  await mkdir(directory)
  await addClient(host, server, number)
  await inNamespace(host, `ip route add default via ${linkAddresses(number).server}`)
  const client = await startAssistant(host)
  const installation = await subject.install(place)
  const startMs = performance.now()
  const process = supervise(subject.name, host, installation.command)
  await client({ ...installation.target(SERVICES - 1), pauseMs: 20 })
  return { installation, process, client, seconds: (performance.now() - startMs) / 1000 }
}

async function killProcesses({ cgroup }: HostSandbox): Promise<void> {
  expectExitsIn(cgroup)
  await writeFile(join(cgroup, 'cgroup.kill'), '1')
}

/** Returns the median time from the start of a change until the new backend answers. */
async function measureChanges({ installation, client }: Running): Promise<number> {
  const target = { ...installation.target(0), pauseMs: 3 }
  await client(target)
  const timesMs: number[] = []
  for (let turn = 1; turn <= CHANGES; turn++) {
    const backend = `172.21.250.${turn}`
    const change = installation.prepareChange(backend)
    await sleep(CHANGE_PAUSE_MS + 1000 * Math.random())
    const startMs = performance.now()
    await change()
    await client({ ...target, backend })
    timesMs.push(performance.now() - startMs)
  }
  return summarize(timesMs).median
}

/** CPU time includes the commands that the process runs, such as `nft`. */
async function measureIdle(pid: number | undefined) {
  const readMs = async () => (await runsOf(pid)).ms + 1000 * (await childCpuSeconds(pid))
  const beforeMs = await readMs()
  await sleep(WINDOW_SECONDS * 1000)
  const percent = ((await readMs()) - beforeMs) / 10 / WINDOW_SECONDS
  return { percent, residentMib: await rssMib(pid) }
}

function backendsOf(service: number): string[] {
  return Array.from({ length: BACKENDS_PER_SERVICE }, (_, index) => {
    const number = service * BACKENDS_PER_SERVICE + index
    return `172.20.${Math.floor(number / 250)}.${(number % 250) + 1}`
  })
}

function navstar(dataplane: string, { isForwarding }: { isForwarding: boolean }): Subject {
  const formatFile = (first: readonly string[]) => {
    const entries = Array.from({ length: SERVICES }, (_, service) => {
      const backends = (service === 0 ? first : backendsOf(service)).map((each) => `${each}:8080`)
      return `  - name: s${service}\n    port: 80\n    backends: [${backends.join(', ')}]\n`
    })
    return `services:\n${entries.join('')}`
  }
  const install = async ({ host, number, directory }: Place): Promise<Installation> => {
    const file = join(directory, 'services.yaml')
    await writeFile(file, formatFile(backendsOf(0)))
    if (isForwarding) await inNamespace(host, 'echo 1 > /proc/sys/net/ipv4/ip_forward')
    const options = [
      ...['--ip', linkAddresses(number).client, '--mesos', 'none', '--docker-host', 'none'],
      ...['--services-file', file, '--dataplane', dataplane, '--dns-listen', `${NAME_SERVER}:53`],
      ...['--cgroup', host.cgroup, '--bpf-pin-directory', host.pinDirectory],
      ...['--state-directory', join(directory, 'state')],
    ]
    return {
      command: navstarCommand('agent', ...options),
      target: (index) => ({
        service: `s${index}.services.${VIP_DNS_ZONE}`,
        nameServer: NAME_SERVER,
      }),
      prepareChange: (backend) => {
        const text = formatFile([backend])
        return () => {
          writeFileSync(`${file}.new`, text)
          renameSync(`${file}.new`, file)
        }
      },
    }
  }
  return { name: dataplane === 'ebpf' && isForwarding ? 'ebpf, forwarding' : dataplane, install }
}

function kubeProxy(server: Send): Subject {
  const install = async ({ host, number, directory }: Place): Promise<Installation> => {
    const link = linkAddresses(number)
    const status = { addresses: [{ type: 'InternalIP', address: link.client }] }
    const node = { metadata: { name: host.name }, status }
    await server({ calls: [{ method: 'POST', path: '/api/v1/nodes', body: node }] })
    const cluster = { server: `https://${link.server}:6443`, 'insecure-skip-tls-verify': true }
    const config = {
      'current-context': 'bench',
      clusters: [{ name: 'bench', cluster }],
      users: [{ name: 'bench', user: { token: 'bench' } }],
      contexts: [{ name: 'bench', context: { cluster: 'bench', user: 'bench' } }],
    }
    await writeFile(join(directory, 'kubeconfig'), JSON.stringify(config))
    return {
      command: [
        join(KUBERNETES, 'kube-proxy'),
        `--kubeconfig=${join(directory, 'kubeconfig')}`,
        '--proxy-mode=nftables',
        `--hostname-override=${host.name}`,
        // These flags keep kube-proxy from changing settings of the whole machine.
        '--conntrack-max-per-core=0',
        '--conntrack-tcp-timeout-established=0',
        '--conntrack-tcp-timeout-close-wait=0',
        '--oom-score-adj=0',
      ],
      target: (service) => ({ service: clusterIpOf(service) }),
      prepareChange: (backend) => () =>
        server({ calls: [{ method: 'PUT', path: `${SLICES}/s0`, body: sliceOf(0, [backend]) }] }),
    }
  }
  return { name: 'kube-proxy', install }
}

function clusterIpOf(service: number): string {
  return `10.96.${1 + Math.floor(service / 250)}.${1 + (service % 250)}`
}

function sliceOf(service: number, backends: readonly string[]): object {
  return {
    metadata: { name: `s${service}`, labels: { 'kubernetes.io/service-name': `s${service}` } },
    addressType: 'IPv4',
    ports: [{ port: 8080 }],
    endpoints: backends.map((address) => ({ addresses: [address] })),
  }
}

/** Starts the host that runs all backends and Kubernetes' API server, and creates the services there. */
async function startServer(host: HostSandbox, directory: string): Promise<Send> {
  await addNamespace(host)
  await inNamespace(host, 'ip route add local 172.20.0.0/15 dev lo')
  const [key, tokens] = [join(directory, 'account.key'), join(directory, 'tokens')]
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  await writeFile(key, privateKey.export({ type: 'pkcs1', format: 'pem' }))
  await writeFile(tokens, 'bench,admin,1,system:masters\n')
  const dataFlag = `--data-dir=${join(directory, 'etcd')}`
  supervise('etcd', host, [join(KUBERNETES, 'etcd'), dataFlag, '--unsafe-no-fsync'])
  supervise('kube-apiserver', host, [
    join(KUBERNETES, 'kube-apiserver'),
    '--etcd-servers=http://127.0.0.1:2379',
    `--cert-dir=${join(directory, 'certificates')}`,
    `--token-auth-file=${tokens}`,
    '--service-cluster-ip-range=10.96.0.0/16',
    `--service-account-key-file=${key}`,
    `--service-account-signing-key-file=${key}`,
    '--service-account-issuer=bench',
    `--advertise-address=${linkAddresses(1).server}`,
  ])
  const send = await startAssistant(host, '--serve')
  const path = '/api/v1/namespaces/default/services'
  const calls = Array.from({ length: SERVICES }, (_, service): ApiCall[] => {
    const spec = { clusterIP: clusterIpOf(service), ports: [{ port: 80, targetPort: 8080 }] }
    return [
      { method: 'POST', path, body: { metadata: { name: `s${service}` }, spec } },
      { method: 'POST', path: SLICES, body: sliceOf(service, backendsOf(service)) },
    ]
  })
  await send({ calls: [{ method: 'GET', path: `${path}/kubernetes` }, ...calls.flat()] })
  return send
}

/** Starts `peers-main.ts` on a host. The returned function sends a request and waits until it is done. */
async function startAssistant(host: HostSandbox, ...flags: string[]): Promise<Send> {
  const program = fileURLToPath(new URL('peers-main.ts', import.meta.url))
  const child = spawnOnHost(host, [process.execPath, program, ...flags], { stdio: 'ipc' })
  await new SupervisedProcess('peers-main.ts', child, host).waitForOutput(/^ready/m)
  return (request) => {
    child.send(request)
    return once(child, 'message')
  }
}

function supervise(name: string, host: HostSandbox, command: readonly string[]): SupervisedProcess {
  return new SupervisedProcess(name, spawnOnHost(host, command, { stdio: 'capture' }), host)
}
