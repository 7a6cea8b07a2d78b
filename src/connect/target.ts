/**
 * The first two steps of a connection test: from the name that an operator typed to addresses, and
 * from those to a service with the requested port. If the name does not resolve but clearly denotes a
 * service, the test reports that and continues with the service, so that one run shows all faults.
 */
import { NavstarError } from '../base/errors.ts'
import { suggestName } from '../base/suggest.ts'
import { formatCount, formatList } from '../base/text.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import { type Protocol, parsePort } from '../model/port.ts'
import { formatEndpoint, type Service } from '../model/vip.ts'
import {
  describeEndedTasks,
  diagnoseAbsentService,
  diagnoseLostService,
  diagnoseUnresolvedBackend,
  withoutFramework,
} from './absent-service.ts'
import { describeError, diagnoseMissingRoute } from './diagnosis.ts'
import type { ClusterState, ConnectInputs } from './inputs.ts'
import type { Client } from './namespaces.ts'
import type { Finding, ReportBuilder } from './report.ts'
import type { ClientResolver, Lookup } from './resolver.ts'

/** What an operator asks to connect to. A service id, such as `dns.marathon:53/udp`, has this form too. */
export interface Target {
  /** A name in lower case, or an address. */
  readonly name: string
  readonly port: number | undefined
  readonly protocol: Protocol | undefined
}

const TARGET_PATTERN =
  /^(?:\[([\da-f:.]+)\]|\/?((?:[\w-]{1,63}\.)*[\w-]{1,63}\.?))(?::(\d+))?(?:\/(tcp|udp))?$/
const URL_PATTERN = /^([a-z][\w+.-]*):\/\/(?:[^/@]*@)?([^/?#]*)/
const PORT_BY_SCHEME: Readonly<Record<string, string>> = { http: '80', https: '443' }

function tryParseTarget(text: string): Target | undefined {
  if (text.length > 1000) return undefined
  const [, scheme = '', authority = text] = URL_PATTERN.exec(text) ?? []
  const bare = parseIp(authority)
  if (bare !== undefined && scheme === '')
    return { name: bare, port: undefined, protocol: undefined }
  const [, ipv6, name, digits = PORT_BY_SCHEME[scheme], protocol] =
    TARGET_PATTERN.exec(authority) ?? []
  const host = ipv6 === undefined ? name : parseIp(ipv6)
  const port = digits === undefined ? undefined : parsePort(digits)
  if (host === undefined || host.length > 254 || (digits !== undefined && port === undefined))
    return undefined
  return { name: host, port, protocol: protocol as Protocol | undefined }
}

/**
 * Parses `NAME[:PORT][/udp]`, a label such as `/web:80`, or a URL.
 *
 * @throws NavstarError `ADMIN_REQUEST_INVALID`
 */
export function parseTarget(text: string): Target {
  const target = tryParseTarget(text.trim().toLowerCase())
  if (target !== undefined) return target
  throw new NavstarError('ADMIN_REQUEST_INVALID', {
    attempt: 'test a connection',
    cause: 'the target is not a name or address with a port from 1 to 65535',
    hint: 'Give the target as the client does, for example: navstar connect db:5432',
  })
}

/** A service of the cluster, which may have lost all of its backends. */
interface KnownService {
  readonly id: string
  /** The VIP's name without the zone, e.g. `web.marathon`, or its literal address. */
  readonly name: string
  readonly port: number
  readonly protocol: Protocol
}

/** The state of one connection test. */
export interface Walk {
  readonly inputs: ConnectInputs
  readonly cluster: ClusterState
  readonly client: Client
  readonly namespacePath: string | undefined
  readonly resolver: ClientResolver
  readonly report: ReportBuilder
}

function listServices({ services }: ClusterState): KnownService[] {
  return services.flatMap(({ id }) => {
    const { name, port, protocol = 'tcp' } = tryParseTarget(id) ?? {}
    return name === undefined || port === undefined ? [] : { id, name, port, protocol }
  })
}

function listLastTasks({ services }: ClusterState, id: string): readonly string[] {
  return services.find((each) => each.id === id)?.lastTasks ?? []
}

/** The outcome of name resolution. Without `vip`, the addresses belong to a task or an outside machine. */
export interface Resolution {
  readonly addresses: readonly Ip[]
  /** The name of the VIP, as in {@link KnownService}. */
  readonly vip: string | undefined
}

/** Runs the step `name`. Returns undefined if the test cannot continue. */
export async function resolveTarget(walk: Walk, target: Target): Promise<Resolution | undefined> {
  const { inputs, report, resolver } = walk
  const { name } = target
  const literal = parseIp(name)
  if (literal !== undefined) return identifyAddresses(walk, [literal])
  const lookup = await resolver.lookUp(name)
  const vips = findVipsNamed(walk, target)
  const [vip] = vips
  if (lookup.addresses.length > 0) {
    report.step('name', 'ok', describeLookup(name, lookup))
    warnOfDeadServers(walk)
    if (isIdle(inputs, lookup.addresses)) return resolveIdleVip(walk, target, { lookup, vips })
    const found = identifyAddresses(walk, lookup.addresses)
    if (found !== undefined && found.vip === undefined && vip !== undefined) {
      report.warn({
        code: 'short-name',
        message: `${name} resolves to ${lookup.addresses[0]}, which is not the service ${vip}.`,
        fix: `To reach the service, use its full name, ${vip}.${inputs.dns.zone}.`,
      })
    }
    return found
  }
  const container = vip === undefined && (await resolveInDomain(walk, name))
  if (container) return container
  if (vip === undefined || vips.length > 1) {
    report.step('name', 'failed', describeLookup(name, lookup))
    report.fail(await diagnoseUnknownName(walk, target, { lookup, vips }))
    return undefined
  }
  return resolveFullName(walk, { name, lookup }, vip)
}

/** True for the addresses of a VIP that has lost its last backend. Its name outlasts its service. */
function isIdle(inputs: ConnectInputs, addresses: readonly Ip[]): boolean {
  const isServed = [...inputs.services()].some(({ address }) => addresses.includes(address))
  return !isServed && addresses.every(inputs.isVipAddress)
}

async function resolveIdleVip(
  walk: Walk,
  target: Target,
  { lookup, vips }: { readonly lookup: Lookup; readonly vips: readonly string[] },
): Promise<Resolution | undefined> {
  const { inputs, cluster, report } = walk
  if (vips.length === 1) return { addresses: lookup.addresses, vip: vips[0] }
  const stem = stripZone(inputs, target.name)
  const cause = diagnoseLabel(cluster, stem) ?? (await diagnoseAbsentService(inputs, stem))
  if (cause === undefined) return identifyAddresses(walk, lookup.addresses)
  report.step('vip', 'failed', `no service has the address ${lookup.addresses[0]}`)
  report.fail(cause)
  return undefined
}

/** An operator may abbreviate the name of a Compose service without a VIP, as in `db.shop`. */
async function resolveInDomain(walk: Walk, name: string): Promise<Resolution | undefined> {
  const { inputs, report, resolver } = walk
  if (inputs.dns.domain === undefined || !/^[\w-]+\.[\w-]+$/.test(name)) return undefined
  const fullName = `${name}.${inputs.dns.domain}`
  const lookup = await resolver.lookUp(`${fullName}.`)
  if (lookup.addresses.length === 0) return undefined
  report.step('name', 'warning', `${name} does not resolve; ${describeLookup(fullName, lookup)}`)
  report.warn(describeAbbreviation(name, fullName))
  return identifyAddresses(walk, lookup.addresses)
}

function describeAbbreviation(name: string, fullName: string): Finding {
  return {
    code: 'short-name',
    message: `The client cannot resolve ${name}, so the test used the service's full name.`,
    fix: `Programs must connect to ${fullName}.`,
  }
}

/** Continues with the full name of the VIP that an unresolved name denotes. */
async function resolveFullName(
  walk: Walk,
  typed: { readonly name: string; readonly lookup: Lookup },
  vip: string,
): Promise<Resolution> {
  const { inputs, report, resolver } = walk
  const fullName = `${vip}.${inputs.dns.zone}`
  const isFull = typed.name.replace(/\.$/, '') === fullName
  // A server whose upstreams are down times out for a short name, but still answers for its own zones.
  if (!isFull) resolver.unreachable.clear()
  const lookup = isFull ? typed.lookup : await resolver.lookUp(`${fullName}.`)
  if (lookup.addresses.length > 0) {
    // An operator may abbreviate: with a service's id, or on a host of a cluster without short names.
    const isAbbreviation =
      typed.name === vip || (walk.client.kind === 'host' && inputs.dns.domain === undefined)
    const text = `${typed.name} does not resolve; ${describeLookup(fullName, lookup)}`
    report.step('name', isAbbreviation ? 'warning' : 'failed', text)
    report[isAbbreviation ? 'warn' : 'fail'](describeAbbreviation(typed.name, fullName))
    return { addresses: lookup.addresses, vip }
  }
  report.step('name', 'failed', describeLookup(fullName, lookup))
  const served = [...inputs.services()].filter(
    ({ name, isPrevious }) => name === vip && !isPrevious,
  )
  // The name of a VIP without backends is expected to be missing.
  if (served.some(({ backends }) => backends.length > 0))
    report.fail(diagnoseResolver(walk, lookup))
  const addresses = new Set(served.map(({ address }) => address))
  return {
    addresses: [...addresses].sort((left, right) => +left.includes(':') - +right.includes(':')),
    vip,
  }
}

function describeLookup(name: string, { addresses, source, status }: Lookup): string {
  if (addresses.length > 0) return `${name} is ${formatList(addresses)} (from ${source})`
  const answer =
    source === undefined
      ? `no name server answers (${describeError(status)})`
      : `${status} from ${source}`
  return `${name} does not resolve: ${answer}`
}

function warnOfDeadServers({ resolver, report, client }: Walk): void {
  const servers = [...resolver.unreachable.keys()]
  if (servers.length === 0) return
  report.warn({
    code: 'resolver',
    message: `Name server ${formatList(servers)} does not answer, which delays every lookup.`,
    fix: `Repair it, or remove it from /etc/resolv.conf of ${client.kind} ${client.name}.`,
  })
}

function identifyAddresses(walk: Walk, addresses: readonly Ip[]): Resolution | undefined {
  const { inputs, report, cluster } = walk
  const served = [...inputs.services()].find(({ address }) => addresses.includes(address))
  const vip = served?.name ?? listServices(cluster).find(({ name }) => name === addresses[0])?.name
  if (vip !== undefined) return { addresses, vip }
  const lost = diagnoseLostService(inputs, addresses[0] ?? '')
  if (!addresses.some(inputs.isVipAddress)) {
    // The address of a former literal VIP may now belong to a machine.
    if (lost !== undefined) report.warn(lost)
    return { addresses, vip }
  }
  report.step('vip', 'failed', `no service has the address ${addresses[0]}`)
  report.fail(
    diagnoseLoneNode(inputs) ??
      lost ?? {
        code: 'unknown-name',
        message: `${addresses[0]} is in the range of VIPs, but no service has it now.`,
        fix: 'Connect by name, and look the name up again after a failure. See the services: navstar services list',
      },
  )
  return undefined
}

/** Removes navstar's zone or the cluster's domain from a name, even if the zone is misspelt. */
function stripZone({ dns }: ConnectInputs, name: string): string {
  const relative = name.replace(/\.$/, '')
  const suffix = [dns.zone, dns.domain].find((each) => relative.endsWith(`.${each}`))
  return suffix === undefined ? relative : relative.slice(0, -suffix.length - 1)
}

/** Lists the VIPs that a name may denote. If several do, those with the target's port are preferred. */
function findVipsNamed({ inputs, cluster }: Walk, { name, port }: Target): string[] {
  const stem = stripZone(inputs, name)
  const named = listServices(cluster).filter((each) => parseIp(each.name) === undefined)
  if (named.some((each) => each.name === stem)) return [stem]
  if (name.includes(`.${inputs.dns.zone}`)) return []
  const found = named.filter((each) => withoutFramework(each.name) === stem)
  const onPort = found.filter((each) => each.port === port)
  return [...new Set((onPort.length > 0 ? onPort : found).map((each) => each.name))]
}

async function diagnoseUnknownName(
  walk: Walk,
  { name, port }: Target,
  { lookup, vips }: { readonly lookup: Lookup; readonly vips: readonly string[] },
): Promise<Finding> {
  const { inputs, cluster } = walk
  const { zone, domain } = inputs.dns
  const retry = (other: string) => `navstar connect ${other}${port === undefined ? '' : `:${port}`}`
  if (vips.length > 1) {
    const message = `${name} is ambiguous: it may mean ${formatList(vips)}.`
    return { code: 'short-name', message, fix: `Use the full name: ${retry(`${vips[0]}.${zone}`)}` }
  }
  const stem = stripZone(inputs, name)
  const known =
    diagnoseLoneNode(inputs) ??
    diagnoseLabel(cluster, stem) ??
    (await diagnoseAbsentService(inputs, stem))
  if (known !== undefined) return known
  const names = listServices(cluster).map((each) => each.name)
  const spellings = names.flatMap((vip) => {
    const short = withoutFramework(vip)
    return [short, vip, `${vip}.${zone}`, ...(domain === undefined ? [] : [`${short}.${domain}`])]
  })
  // A full name whose framework is wrong or missing is too far from the right one for a typo.
  const sibling = names.find((vip) =>
    [stem, withoutFramework(stem)].includes(withoutFramework(vip)),
  )
  // The common suffix would make any two short service names appear similar.
  const spelling = suggestName(name, spellings)
  const labelOf = (text: string) => text.split('.')[0] ?? ''
  const isClose =
    spelling !== undefined && suggestName(labelOf(name), [labelOf(spelling)]) !== undefined
  const siblingName = stem !== name && sibling ? `${sibling}.${zone}` : undefined
  const similar = isClose ? spelling : siblingName
  if (similar !== undefined) {
    const message = `No service is named ${name}. Did you mean ${similar}?`
    return {
      code: 'typo',
      message,
      fix: `Correct the name in the client, and test it: ${retry(similar)}`,
    }
  }
  if (!['NXDOMAIN', 'NODATA'].includes(lookup.status) && stem.includes('.'))
    return diagnoseResolver(walk, lookup)
  return {
    code: 'unknown-name',
    message: `No service is named ${name}: no running task has a VIP label with that name.`,
    fix: `Check that its tasks run and have the label: navstar tasks list ${stem.split('.')[0]}`,
  }
}

function diagnoseLoneNode(inputs: ConnectInputs): Finding | undefined {
  const reason = inputs.whyAlone()
  if (reason === undefined) return undefined
  return {
    code: 'not-joined',
    message: `Host ${inputs.local.nodeIp()} does not see the services of other hosts: ${reason}`,
    fix: 'On that host, see why it is not part of the cluster: navstar status',
  }
}

/** Finds a problem that some node reports about a label with this VIP name. */
function diagnoseLabel({ nodes }: ClusterState, stem: string): Finding | undefined {
  const words = [stem, withoutFramework(stem)].filter((word) => word !== '')
  const mentions = (message: string) =>
    message
      .toLowerCase()
      .split(/[^\w.-]+/)
      .some((each) => words.includes(each) || words.includes(withoutFramework(each)))
  for (const { host, problems } of nodes) {
    const problem = problems.find(
      ({ code, message }) => code === 'LABELS_UNUSABLE' && mentions(message),
    )
    if (problem === undefined) continue
    return {
      code: 'label',
      message: `A label on host ${host} asks for this VIP, but cannot be used: ${problem.message}`,
      fix: 'Correct the label, which has a form such as VIP_0=/web:80, and start the task again.',
    }
  }
  return undefined
}

function diagnoseResolver({ inputs, resolver, client }: Walk, lookup: Lookup): Finding {
  const servers = resolver.config.servers.map(({ address }) => address)
  const asked = parseIp(lookup.source ?? '') ?? servers[0]
  if (asked !== undefined && lookup.status === 'ENETUNREACH') return diagnoseMissingRoute(asked)
  if (asked !== undefined && inputs.isOwnResolver(asked)) {
    return {
      code: 'resolver',
      message:
        lookup.source === undefined
          ? `navstar's DNS at ${asked} does not answer the client: it is down, or a firewall blocks port 53.`
          : `navstar's DNS at ${asked} answers ${lookup.status}.`,
      fix: `On host ${inputs.local.nodeIp()}, see the state of DNS and its upstreams: navstar status`,
    }
  }
  const restart =
    client.kind === 'host' ? '' : ', then restart the client without a DNS setting of its own'
  return {
    code: 'resolver',
    message: `The client resolves names at ${formatList(servers)}, which does not lead to navstar's DNS.`,
    fix: `Point host ${inputs.local.nodeIp()} at navstar${restart}. On that host: navstar setup`,
  }
}

/** Runs the step `vip`, and returns the service and its addresses, or undefined if there is none. */
export async function selectService(
  walk: Walk,
  target: Target,
  { vip, addresses }: Resolution & { readonly vip: string },
): Promise<{ readonly id: string; readonly served: readonly Service[] } | undefined> {
  const { inputs, cluster, report } = walk
  const all = listServices(cluster).filter(({ name }) => name === vip)
  // A port that clients call in vain may be listed as a service that is down.
  const backed = all.filter(({ id }) => cluster.recordsOf(id).length > 0)
  const hadTasks = ({ id }: KnownService) => listLastTasks(cluster, id).length > 0
  const offered = all.filter((each) => backed.includes(each) || hadTasks(each))
  const matching = offered.filter(
    ({ port, protocol }) =>
      port === (target.port ?? port) && protocol === (target.protocol ?? protocol),
  )
  const [service, ...others] = matching.sort((left, right) =>
    left.protocol < right.protocol ? -1 : 1,
  )
  if (
    offered.length > 0 &&
    (service === undefined || others.some(({ port }) => port !== service.port))
  ) {
    reportWrongPort(walk, target, offered)
    return undefined
  }
  const served = addresses.flatMap((address) =>
    [...inputs.services()].filter(
      (each) =>
        each.address === address &&
        each.port === service?.port &&
        each.protocol === service.protocol,
    ),
  )
  if (service === undefined || !backed.includes(service)) {
    await reportNoBackend(walk, service?.id ?? vip)
    return undefined
  }
  const [first] = served
  if (first === undefined) {
    report.step(
      'vip',
      'failed',
      `${service.id} is not programmed at ${addresses[0] ?? 'any address'}`,
    )
    report.fail({
      code: 'dataplane',
      message: `Host ${inputs.local.nodeIp()} knows ${service.id}, but does not serve it.`,
      fix: `See why: navstar services show ${service.id}`,
    })
    return undefined
  }
  const row = cluster.services.find(({ id }) => id === service.id)
  const { active = 0, draining = 0, inactive = 0 } = row?.backends ?? {}
  const total = active + draining + inactive
  const text = `${formatEndpoint(first)} is ${service.id}, with ${active} of ${formatCount(total, 'backend')} active`
  report.step('vip', active === total ? 'ok' : 'warning', text)
  // A node gossips a host name that does not resolve as a problem of its task sources.
  if (cluster.nodes.some(({ problems }) => problems.some(({ code }) => code === 'SOURCE_FAILED'))) {
    const unresolved = await diagnoseUnresolvedBackend(inputs, vip)
    if (unresolved !== undefined) report.warn(unresolved)
  }
  return { id: service.id, served }
}

function reportWrongPort(
  { report, cluster }: Walk,
  target: Target,
  offered: readonly KnownService[],
): void {
  const portOf = ({ port, protocol }: Pick<Target, 'port' | 'protocol'>) =>
    `${port}${protocol === 'udp' || (protocol === 'tcp' && target.protocol) ? `/${protocol}` : ''}`
  const withBackendPort = offered.find(({ id }) =>
    cluster
      .recordsOf(id)
      .some((each) => [each.port, each.local?.port].includes(target.port as never)),
  )
  const best = withBackendPort ?? offered.find(({ port }) => port === target.port) ?? offered[0]
  if (best === undefined) return
  const ports = `port${offered.length > 1 ? 's' : ''} ${formatList(offered.map(portOf), 8)}`
  const wrong = target.port === undefined ? '' : `, not on ${portOf(target)}`
  const note =
    withBackendPort && best.port !== target.port
      ? ` Port ${target.port} is that of its backends.`
      : ''
  report.step('vip', 'failed', `${best.name} is served on ${ports}${wrong}`)
  const host = target.name.includes(':') ? `[${target.name}]` : target.name
  report.fail({
    code: 'wrong-port',
    message: `${best.name} is served on ${ports}${wrong}.${note}`,
    fix: `Use port ${best.port} in the client, and test it: navstar connect ${host}:${portOf(best)}`,
  })
}

async function reportNoBackend({ inputs, report, cluster }: Walk, id: string): Promise<void> {
  report.step('vip', 'failed', `${id} has no backend`)
  const tasks = listLastTasks(cluster, id)
  const name = id.replace(/:.*/, '')
  report.fail(
    diagnoseLabel(cluster, name) ??
      (await diagnoseUnresolvedBackend(inputs, name)) ??
      describeEndedTasks(id, tasks),
  )
}
