/**
 * Tests a connection from a client on this node, step by step: name, VIP, policy, route, connections
 * through the VIP, a direct connection to each backend, and the path MTU. A backend that fails is
 * also examined on its own node. No probe sends data to a TCP server.
 */
import * as v from 'valibot'
import { NavstarError } from '../base/errors.ts'
import { formatCount, formatList } from '../base/text.ts'
import { createPing, findPathMtu, testPathMtu } from '../kernel/path-mtu.ts'
import type { ProbeResult } from '../kernel/probe.ts'
import { isExternalBackend } from '../model/backend.ts'
import { type BackendRow, BYPASS_HINT, type NodeRow } from '../model/cluster-view.ts'
import type { ConnectReport } from '../model/connect-view.ts'
import { familyOf, type Ip, isLoopback } from '../model/ip.ts'
import { MIN_IPV6_MTU } from '../model/network.ts'
import type { NodeId } from '../model/node.ts'
import { parseTaskKey } from '../model/task.ts'
import { formatEndpoint, formatServiceId, type Service } from '../model/vip.ts'
import {
  type BackendEvidence,
  describeError,
  diagnoseBackend,
  diagnoseListeners,
} from './diagnosis.ts'
import type { ConnectInputs, Destination, PolicyVerdict } from './inputs.ts'
import { inspectionSchema } from './inspection.ts'
import type { Client } from './namespaces.ts'
import { checkPublication, checkPublishedPort } from './published.ts'
import { type Finding, ReportBuilder } from './report.ts'
import { ClientResolver, readResolverConfig } from './resolver.ts'
import { parseTarget, resolveTarget, selectService, type Target, type Walk } from './target.ts'

/** Long enough for one retransmission of the SYN, which follows after 1 s (RFC 6298 §2.1). */
const TCP_TIMEOUT_MS = 1500
/** A proxy, such as Docker's for published ports, accepts a connection before it finds its server missing. */
const TCP_HOLD_MS = 100
const UDP_TIMEOUT_MS = 500
/** Of a larger service, the backends that are not active and a sample of the others are tested. */
const MAX_BACKENDS = 32
const MAX_VIP_ATTEMPTS = 3
const MAX_MTU_TESTS = 8

/** A backend of the service, or the destination itself if it is no VIP. */
interface Backend {
  /** The address by which its own node knows it. The destination can be that node's VTEP address. */
  readonly publishedAddress?: Ip
  readonly destination: Destination
  readonly task?: string
  readonly node: NodeRow | undefined
  /** Set if clients are not meant to use the backend now, because of its task's or node's state. */
  readonly whyUnused?: string
  readonly state?: BackendRow['state']
}

interface RoutedBackend extends Backend {
  readonly route: ProbeResult
  readonly policy: PolicyVerdict | undefined
}

interface TestedBackend extends RoutedBackend {
  readonly result: ProbeResult
  readonly finding: Finding | undefined
}

/**
 * Tests a connection from a client on this node.
 *
 * @param mayLeaveServices false restricts the probes to VIPs and their backends
 * @throws NavstarError `ADMIN_TOKEN_NEEDED` for another destination without `mayLeaveServices`
 */
export async function testConnection(
  inputs: ConnectInputs,
  client: Client,
  { target, mayLeaveServices }: { readonly target: Target; readonly mayLeaveServices: boolean },
): Promise<ConnectReport> {
  const report = new ReportBuilder(inputs.clock)
  const { namespace, kind, name } = client
  const place =
    kind === 'host' ? `host ${name}` : `${kind} ${name} on host ${inputs.local.nodeIp()}`
  if (namespace === undefined) {
    report.step('client', 'failed', `${place} has no network namespace`)
    const message = `No process or container runtime on that host has the addresses of ${name}.`
    report.fail({
      code: 'client',
      message,
      fix: `Check that it still runs: navstar tasks show ${name}`,
    })
    return report.build()
  }
  const resolver = new ClientResolver(inputs.probe, namespace, await readResolverConfig(namespace))
  const cluster = await inputs.assess()
  const isShared = kind !== 'host' && namespace.path === undefined
  report.step('client', 'ok', isShared ? `${place}, with host networking` : place)
  const walk = { inputs, cluster, client, namespacePath: namespace.path, resolver, report }
  const found = await resolveTarget(walk, target)
  if (found?.vip !== undefined)
    await testService(walk, await selectService(walk, target, { ...found, vip: found.vip }))
  else if (found !== undefined)
    await testAddresses(walk, { target, mayLeaveServices }, found.addresses)
  return report.build()
}

async function testService(
  walk: Walk,
  service: Awaited<ReturnType<typeof selectService>>,
): Promise<void> {
  const [first, ...others] = service?.served ?? []
  if (service === undefined || first === undefined) return
  // Docker answers only the containers on its own host.
  const { self } = walk.inputs
  const nearby = walk.cluster.recordsOf(service.id).filter(({ node = self }) => node === self)
  for (const message of walk.client.kind === 'host' ? [] : walk.cluster.listBypasses(nearby))
    walk.report.warn({ code: 'name', message, fix: BYPASS_HINT })
  checkPublication(walk, service.id)
  await testPath(walk, listBackends(walk, service.id, first), first)
  // Clients prefer IPv4 to a private IPv6 address (RFC 6724 §2.1), so a fault of IPv6 is a warning.
  const other = others.find(({ address }) => familyOf(address) !== familyOf(first.address))
  if (other === undefined || walk.report.hasFailed) return
  const backends = listBackends(walk, service.id, other)
  const routes = await Promise.all(backends.map((each) => lookUpRoute(walk, each.destination)))
  walk.report.isLenient = true
  if (routes.some(({ error }) => error === undefined)) await testPath(walk, backends, other)
}

async function testAddresses(
  walk: Walk,
  { target, mayLeaveServices }: Parameters<typeof testConnection>[2],
  addresses: readonly Ip[],
): Promise<void> {
  const { name, port, protocol = 'tcp' } = target
  const attempt = `connect to ${name}`
  const cause = 'it is no service of the cluster'
  const [first] = addresses
  const published =
    first && port ? checkPublishedPort(walk, { address: first, port, protocol }) : undefined
  if (published === false) return
  if (!mayLeaveServices && !published)
    throw new NavstarError('ADMIN_TOKEN_NEEDED', { attempt, cause })
  if (port === undefined) {
    const hint = `Add the port, for example: navstar connect ${name}:80`
    throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause, hint })
  }
  if (first && published)
    return testPublishedPort(walk, { address: first, port, protocol }, published)
  walk.report.step('vip', 'ok', `${addresses[0]} is no VIP, so the client connects directly`)
  const family = familyOf(addresses[0] as Ip)
  const backends = addresses
    .filter((address) => familyOf(address) === family)
    .slice(0, MAX_BACKENDS)
    .map((address) => ({
      destination: { address, port, protocol },
      node: findNodeAt(walk, address),
    }))
  await testPath(walk, backends, undefined)
}

/** A failure at the entry host is mostly one of the service, which is then tested through its VIP. */
async function testPublishedPort(walk: Walk, destination: Destination, id: string): Promise<void> {
  const { inputs, report } = walk
  const where = formatEndpoint(destination)
  const result = await connect(inputs, walk.namespacePath, destination)
  if (result.error === undefined) return report.step('connect', 'ok', `${where} accepts`)
  const isSilent = isSilentUdp(destination, result)
  report.step(
    'connect',
    isSilent ? 'warning' : 'failed',
    `${where}: ${describeError(result.error)}`,
  )
  const vips = [...inputs.services()].filter(
    (each) => !each.aliasOf && formatServiceId(each) === id,
  )
  const addresses = vips
    .map(({ address }) => address)
    .filter((each) => familyOf(each) === familyOf(destination.address))
  const target = parseTarget(id)
  await testService(walk, await selectService(walk, target, { vip: target.name, addresses }))
  if (isSilent || report.hasFailed) return
  report.fail({
    code: 'firewall',
    message: `${id} works, but this client cannot reach it at ${where}.`,
    fix: 'Compare the client with publish-clients and publish-links (navstar nodes ingress), and check the firewalls in front of the entry host. To test the way from there to the backend, repeat the command on the entry host.',
  })
}

function findNodeAt({ inputs, cluster, namespacePath }: Walk, address: Ip): NodeRow | undefined {
  if (isLoopback(address))
    return namespacePath === undefined ? cluster.nodes.find(({ isSelf }) => isSelf) : undefined
  const owner = inputs.checkPolicy(address, { address, port: 0, protocol: 'tcp' })?.node
  const nodes = cluster.nodes.filter(({ id, host }) => id === owner || host === address)
  return nodes.find(({ state }) => state === 'alive') ?? nodes.find(({ state }) => state !== 'left')
}

function listBackends(walk: Walk, id: string, vip: Service): Backend[] {
  const { cluster, inputs } = walk
  const rows = new Map(cluster.backendsOf(id).map((row) => [row.address, row]))
  const nodes = new Map(cluster.nodes.map((node) => [node.id, node]))
  const records = cluster
    .recordsOf(id)
    .filter(({ address }) => familyOf(address) === familyOf(vip.address))
  const backends = records.map((record): Backend => {
    const { address, port } = record.local ?? record
    const { state = 'active', reason = '' } = rows.get(formatEndpoint(record)) ?? {}
    const isUnused = record.weight === 0 || record.reachability !== undefined
    return {
      destination: { address, port, protocol: record.protocol },
      publishedAddress: record.address,
      task: parseTaskKey(record.taskKey).name,
      node: isExternalBackend(record)
        ? findNodeAt(walk, record.address)
        : nodes.get(record.node ?? inputs.self),
      state,
      ...(isUnused && { whyUnused: reason || 'it takes no new connections' }),
    }
  })
  const distinct = new Map(backends.map((each) => [formatEndpoint(each.destination), each]))
  return [...distinct.values()].sort(
    (left, right) => +(left.state === 'active') - +(right.state === 'active'),
  )
}

function lookUpRoute(
  { inputs, namespacePath }: Walk,
  { address, port }: Destination,
): Promise<ProbeResult> {
  return inputs.probe(namespacePath, { kind: 'route', address, port, timeoutMs: 0 })
}

/** A UDP server need not answer an empty datagram, so only an error counts as a failure. */
async function connect(
  { probe }: ConnectInputs,
  namespacePath: string | undefined,
  { address, port, protocol }: Destination,
): Promise<ProbeResult> {
  if (protocol === 'tcp')
    return probe(namespacePath, {
      kind: 'tcp',
      address,
      port,
      timeoutMs: TCP_TIMEOUT_MS,
      holdMs: TCP_HOLD_MS,
    })
  return probe(namespacePath, {
    kind: 'udp',
    address,
    port,
    payload: [],
    timeoutMs: UDP_TIMEOUT_MS,
  })
}

function isSilentUdp({ protocol }: Destination, { error }: ProbeResult): boolean {
  return protocol === 'udp' && error === 'ETIMEDOUT'
}

/** Runs the steps from `policy` on, for the backends of one address family. */
async function testPath(
  walk: Walk,
  all: readonly Backend[],
  vip: Service | undefined,
): Promise<void> {
  const { inputs, namespacePath, report } = walk
  const routed = await Promise.all(
    all.slice(0, MAX_BACKENDS).map(async (backend): Promise<RoutedBackend> => {
      const route = await lookUpRoute(walk, backend.destination)
      const policy = route.source && inputs.checkPolicy(route.source, backend.destination)
      return { ...backend, route, policy }
    }),
  )
  reportPolicyAndRoute(walk, routed)
  const count = vip === undefined ? 0 : Math.min(MAX_VIP_ATTEMPTS, Math.max(1, all.length))
  const [attempts, tested] = await Promise.all([
    Promise.all(
      Array.from({ length: count }, () => connect(inputs, namespacePath, vip as Service)),
    ),
    Promise.all(routed.map((backend) => testBackend(walk, backend))),
  ])
  const failures = attempts.filter((each) => each.error && !isSilentUdp(vip as Service, each))
  if (vip !== undefined) reportAttempts(walk, vip, { attempts, failures })
  const isVipWorking = vip?.protocol === 'tcp' && failures.length === 0
  reportBackends(walk, tested, isVipWorking)
  if (all.length > tested.length)
    report.step(
      'backend',
      'warning',
      `${formatCount(all.length - tested.length, 'further backend')} not tested`,
      0,
    )
  if (vip !== undefined && failures.length > 0) diagnoseVipFailure(walk, vip, tested)
  await testMtu(walk, tested)
}

function reportPolicyAndRoute({ report }: Walk, backends: readonly RoutedBackend[]): void {
  const verdicts = backends.flatMap(({ policy }) => policy ?? [])
  const blocking = verdicts.filter(({ passes }) => !passes)
  const reasons = [
    ...new Set((blocking.length > 0 ? blocking : verdicts).map(({ reason }) => reason)),
  ]
  const verdict = `${blocking.length > 0 ? 'blocked' : 'allowed'}: ${reasons.join('; ') || 'no overlay network is involved'}`
  report.step('policy', blocking.length > 0 ? 'failed' : 'ok', verdict)
  const unrouted = backends.filter(
    ({ route, whyUnused }) => route.error !== undefined && !whyUnused,
  )
  const sources = [...new Set(backends.flatMap(({ route }) => route.source ?? []))]
  const text =
    unrouted.length > 0 || sources.length === 0
      ? `no route to ${formatList((unrouted.length > 0 ? unrouted : backends).map(({ destination }) => destination.address))}`
      : `the client has a route, with source address ${formatList(sources)}`
  const durationMs = Math.max(0, ...backends.map(({ route }) => route.durationUs / 1000))
  report.step(
    'route',
    unrouted.length > 0 || sources.length === 0 ? 'failed' : 'ok',
    text,
    durationMs,
  )
}

function reportAttempts(
  { report }: Walk,
  vip: Service,
  { attempts, failures }: Record<'attempts' | 'failures', readonly ProbeResult[]>,
): void {
  const durationMs = Math.max(...attempts.map(({ durationUs }) => durationUs / 1000))
  const errors = [...new Set(failures.map(({ error = '' }) => describeError(error)))].join(', ')
  const total = formatCount(attempts.length, 'attempt')
  const step = (state: 'failed' | 'warning' | 'ok', outcome: string) =>
    report.step('connect', state, `${formatEndpoint(vip)}: ${outcome}`, durationMs)
  if (attempts.every((each) => isSilentUdp(vip, each)))
    step(
      failures.length > 0 ? 'failed' : 'warning',
      'no error and no answer; UDP does not confirm delivery',
    )
  else if (failures.length > 0) step('failed', `${failures.length} of ${total} failed (${errors})`)
  else step('ok', `${attempts.length} of ${total} succeeded`)
}

async function testBackend(walk: Walk, backend: RoutedBackend): Promise<TestedBackend> {
  const { inputs, namespacePath } = walk
  const { destination, node, task, policy } = backend
  const result = await connect(inputs, namespacePath, destination)
  const { error } = result
  if (error === undefined) return { ...backend, result, finding: undefined }
  const succeeds = async (to: Destination) =>
    (await connect(inputs, undefined, to)).error === undefined
  const usesTunnel = policy?.toNetwork || inputs.isEncrypted()
  const tunnelEnd =
    node && !node.isSelf && usesTunnel ? inputs.findTunnelEnd(node.id as NodeId) : undefined
  const [inspection, isReachableFromHost, isTunnelUp] = await Promise.all([
    inspect(inputs, backend),
    namespacePath !== undefined && destination.protocol === 'tcp'
      ? succeeds(destination)
      : undefined,
    tunnelEnd &&
      connect(inputs, undefined, tunnelEnd).then((each) =>
        [undefined, 'ECONNREFUSED', 'ECONNRESET'].includes(each.error),
      ),
  ])
  const clientHost = inputs.local.nodeIp() ?? ''
  const evidence: BackendEvidence = {
    destination,
    task,
    node,
    error,
    hasRoute: backend.route.error !== 'ENETUNREACH',
    policy,
    inspection,
    clientHost,
    isReachableFromHost,
    isTunnelUp,
  }
  const isInconclusive =
    isSilentUdp(destination, result) &&
    policy?.passes !== false &&
    isTunnelUp !== false &&
    (node?.state ?? 'alive') === 'alive'
  return {
    ...backend,
    result,
    finding: isInconclusive ? diagnoseListeners(evidence) : diagnoseBackend(evidence),
  }
}

async function inspect(
  inputs: ConnectInputs,
  { node, destination, publishedAddress = destination.address }: Backend,
): Promise<BackendEvidence['inspection']> {
  if (node === undefined) return undefined
  try {
    const answer = await inputs.call(node.id as NodeId, {
      kind: 'inspect-backend',
      ...destination,
      address: node.isSelf ? destination.address : publishedAddress,
    })
    return v.parse(inspectionSchema, answer)
  } catch (error) {
    // Any other error comes from a daemon that runs, but is older or does not know the address.
    return error instanceof NavstarError && error.code === 'NODE_TIMEOUT' ? 'silent' : undefined
  }
}

function reportBackends(
  { report }: Walk,
  backends: readonly TestedBackend[],
  isVipWorking: boolean,
): void {
  // navstar opens host firewalls for connections through a VIP, but not for direct ones.
  if (isVipWorking && backends.every(({ finding }) => finding?.code === 'firewall')) {
    report.step('backend', 'warning', 'a firewall admits only connections through the VIP')
    return
  }
  const isAnyUsed = backends.some(({ whyUnused }) => whyUnused === undefined)
  for (const backend of backends) {
    const { result, finding, whyUnused } = backend
    const isFatal = finding !== undefined && (whyUnused === undefined || !isAnyUsed)
    const state = result.error === undefined && whyUnused === undefined ? 'ok' : 'warning'
    report.step(
      'backend',
      isFatal ? 'failed' : state,
      describeBackend(backend),
      result.durationUs / 1000,
    )
    if (isFatal) report.fail(finding)
    else if (finding !== undefined) report.warn(finding)
  }
}

function describeBackend({ destination, task, node, result, whyUnused }: TestedBackend): string {
  const success = destination.protocol === 'tcp' ? 'connected' : 'answered'
  const failure = isSilentUdp(destination, result) ? 'no answer' : describeError(result.error ?? '')
  const owner = [task, node && `on ${node.host}`].filter(Boolean).join(' ')
  const note = whyUnused === undefined ? '' : `; unused, because ${whyUnused}`
  return `${formatEndpoint(destination)}${owner && ` (${owner})`}: ${result.error === undefined ? success : failure}${note}`
}

/** Explains failed connections to a VIP that no failing backend accounts for. */
function diagnoseVipFailure(
  { report, inputs }: Walk,
  vip: Service,
  backends: readonly TestedBackend[],
): void {
  const used = backends.filter(({ whyUnused }) => whyUnused === undefined)
  if ((used.length > 0 ? used : backends).some(({ finding }) => finding !== undefined)) return
  const reasons = new Set(backends.flatMap(({ whyUnused }) => whyUnused ?? []))
  const show = `navstar services show ${vip.name ?? formatEndpoint(vip)}`
  if (used.length === 0) {
    const message = `No backend takes connections: ${formatList([...reasons]) || 'none has an address of this family'}.`
    report.fail({ code: 'no-backend', message, fix: `Repair or undrain the backends: ${show}` })
    return
  }
  report.fail({
    code: 'dataplane',
    message: `The backends answer the client directly, but not through ${formatEndpoint(vip)}. A firewall blocks that address, or host ${inputs.local.nodeIp()} does not translate it.`,
    fix: 'On that host, check the dataplane and the firewall: navstar doctor',
  })
}

async function testMtu(walk: Walk, backends: readonly TestedBackend[]): Promise<void> {
  const { inputs, namespacePath, report } = walk
  const connected = backends.filter(
    ({ result, whyUnused }) => result.packetBytes !== undefined && !whyUnused,
  )
  const byHost = new Map(
    connected.map((each) => [each.node?.host ?? each.destination.address, each]),
  )
  const paths = await Promise.all(
    [...byHost].slice(0, MAX_MTU_TESTS).map(async ([host, { destination, result, policy }]) => {
      const packetBytes = Math.min(result.packetBytes ?? 0, 65_535)
      const ping = createPing(inputs.probe, destination.address, namespacePath)
      const kind = await testPathMtu(ping, packetBytes)
      const maxPacketBytes = kind === 'black-hole' ? await findPathMtu(ping, packetBytes) : 0
      return { host, packetBytes, kind, maxPacketBytes, network: policy?.toNetwork }
    }),
  )
  if (paths.length === 0) return
  const holes = paths.filter(({ kind }) => kind === 'black-hole')
  const tested = paths.filter(({ kind }) => kind === 'passes')
  if (holes.length > 0)
    report.step(
      'mtu',
      'failed',
      `large packets are lost on the way to ${formatList(holes.map(({ host }) => host))}`,
    )
  else if (paths.some(({ kind }) => kind === 'unknown'))
    report.step('mtu', 'warning', 'not tested for all backends, because some do not answer pings')
  else if (tested.length < paths.length)
    report.step('mtu', 'ok', 'the path reports a smaller MTU, to which TCP adapts')
  else
    report.step(
      'mtu',
      'ok',
      `packets of ${Math.min(...tested.map(({ packetBytes }) => packetBytes))} bytes pass`,
    )
  for (const { host, packetBytes, maxPacketBytes, network } of holes) {
    const lowering =
      maxPacketBytes >= MIN_IPV6_MTU
        ? `lower the network's: navstar networks set ${network} --mtu ${maxPacketBytes}`
        : `lower that of each host's link by ${packetBytes - maxPacketBytes} bytes`
    report.fail({
      code: 'mtu',
      message: `Connections to ${host} open, but hang on large transfers: the client sends packets of ${packetBytes} bytes, and the path silently drops pings above ${maxPacketBytes}.`,
      fix:
        network === undefined
          ? `Set the same MTU on all links between the hosts, or lower the client's to ${maxPacketBytes}.`
          : `Set the same MTU on all links between the hosts, or ${lowering}. Then, on each host, stop its containers, run navstar setup --yes, and start them.`,
    })
  }
}
