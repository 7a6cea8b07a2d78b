/**
 * Finds out whether ufw or firewalld blocks navstar's ports between the nodes, and which commands open
 * them. navstar never opens those ports itself, because the operator may want to restrict them.
 *
 * The future peers are unknown. A rule for some sources therefore counts if it names the port, or if
 * those sources are on the node's subnet.
 */

import { fallBack } from '../base/errors.ts'
import { COMMAND_FAILED, execCommand } from '../base/exec.ts'
import { listSubnets, readOwnLinks } from '../kernel/host-links.ts'
import { type Cidr, cidrsOverlap, parseCidr } from '../model/cidr.ts'
import { familyOf, type Ip, type IpFamily } from '../model/ip.ts'
import { call, isRunning, listOf, type Settings } from './firewalld/bus.ts'

export interface NodePort {
  readonly port: number
  readonly protocol: 'tcp' | 'udp'
}

export interface ClosedPorts {
  /** For example `ufw blocks 62501/tcp on eth1, so other nodes cannot reach this one`. */
  readonly problem: string
  /** Shell commands that open the ports, now and after a reboot. */
  readonly commands: readonly string[]
}

/** The link on which the packets of other nodes arrive. */
export interface NodeLink {
  /** Undefined if it is unknown, because the node's address is on a loopback or dummy link. */
  readonly name: string | undefined

  readonly subnets: readonly Cidr[]
  /** True if another link, which may be public, also leads to other machines. */
  readonly hasSiblings: boolean
}

/** An accept rule. An absent field matches everything. */
interface Opening {
  /** The address of the other machine. */
  readonly source?: string | undefined
  readonly protocol?: string | undefined
  /** For example `80,62000:63000` or `62000-63000`. */
  readonly ports?: string | undefined
}

/**
 * Returns one entry for each firewall and direction in which some of the ports are blocked.
 *
 * @param overlayLinks the links through which this host's processes reach containers, as patterns of iptables
 */
export async function findClosedPorts(
  nodeIp: Ip,
  ports: readonly NodePort[],
  overlayLinks: readonly string[],
): Promise<readonly ClosedPorts[]> {
  const external = (await readOwnLinks(nodeIp)).filter(
    (link) => link.isExternal && link.role !== 'overlay' && link.addresses.length > 0,
  )
  const own = external.find(({ addresses }) => addresses.some(({ address }) => address === nodeIp))
  const link = {
    name: own?.name,
    subnets: own ? listSubnets(own) : [],
    hasSiblings: external.length > 1,
  }
  const saved = await readIptablesRules(familyOf(nodeIp))
  return [
    ...checkUfw(saved, 'in', link, ports),
    ...checkUfw(saved, 'out', link, ports),
    ...checkUfwOverlay(saved, overlayLinks),
    ...(await checkFirewalld(link, ports)),
  ]
}

/** Finds the ports that ufw blocks for outgoing connections on all links. */
export async function findClosedOutgoingPorts(
  family: IpFamily,
  ports: readonly NodePort[],
): Promise<readonly ClosedPorts[]> {
  const anyLink = { name: undefined, subnets: [], hasSiblings: false }
  return checkUfw(await readIptablesRules(family), 'out', anyLink, ports)
}

/** A host without iptables has no ufw. */
function readIptablesRules(family: IpFamily): Promise<string> {
  return execCommand(family === 4 ? 'iptables-save' : 'ip6tables-save', []).catch(
    fallBack('', ...COMMAND_FAILED),
  )
}

const DIRECTIONS = {
  in: { chain: 'input', linkFlag: '-i', peerFlag: '-s' },
  out: { chain: 'output', linkFlag: '-o', peerFlag: '-d' },
} as const

type Direction = keyof typeof DIRECTIONS

/** @param saved the output of `iptables-save`, in which application profiles are already resolved */
export function checkUfw(
  saved: string,
  direction: Direction,
  link: NodeLink,
  ports: readonly NodePort[],
): ClosedPorts[] {
  const closed = ports.flatMap((port) => {
    const verdict = evaluateUfw(saved, direction, link, port)
    return verdict === 'accept' ? [] : [{ ...port, hasDenyRule: verdict === 'rule' }]
  })
  const commands = closed.map((each) => {
    const allow = each.hasDenyRule ? 'ufw prepend allow' : 'ufw allow'
    return link.name !== undefined && (link.hasSiblings || each.hasDenyRule)
      ? `${allow} ${direction} on ${link.name} to any port ${each.port} proto ${each.protocol}`
      : `${allow}${direction === 'out' ? ' out' : ''} ${formatPort(each)}`
  })
  return closed.length === 0
    ? []
    : [{ problem: describe('ufw', closed, link, direction), commands }]
}

/** Checks the default policy for outgoing packets. A deny rule for one of the links is deliberate. */
export function checkUfwOverlay(saved: string, links: readonly string[]): ClosedPorts[] {
  const closed = links.filter(
    (name) => evaluateUfw(saved, 'out', { name, subnets: [], hasSiblings: true }) === 'policy',
  )
  const problem =
    'ufw denies outgoing traffic, so this host’s own processes cannot reach containers or their VIPs'
  const commands = closed.map((name) => `ufw allow out on ${name}`)
  return closed.length === 0 ? [] : [{ problem, commands }]
}

/** Returns whether ufw accepts a port, by default any, or else whether a rule or its policy denies it. */
function evaluateUfw(
  saved: string,
  direction: Direction,
  link: NodeLink,
  port?: NodePort,
): 'accept' | 'rule' | 'policy' {
  const { chain, linkFlag, peerFlag } = DIRECTIONS[direction]
  if (!new RegExp(` -j ufw6?-user-${chain}$`, 'm').test(saved)) return 'accept'
  const isRelevant = (rule: Opening) => (port ? matches(rule, port, link) : !rule.ports)
  for (const line of saved.match(new RegExp(`^-A ufw6?-user-${chain} .*`, 'gm')) ?? []) {
    const option = (name: string) => new RegExp(` ${name} (\\S+)`).exec(line)?.[1]
    if (!matchesLink(option(linkFlag), link)) continue
    const target = option('-j') ?? ''
    const rule = { source: option(peerFlag), protocol: option('-p'), ports: option('--dports?') }
    if (!isRelevant(rule)) continue
    if (/accept$/i.test(target)) return 'accept'
    if (['DROP', 'REJECT'].includes(target) && rule.source === undefined) return 'rule'
  }
  const denial = `^:${chain.toUpperCase()} DROP|^-A ufw6?-reject-${chain} -j REJECT`
  return new RegExp(denial, 'm').test(saved) ? 'policy' : 'accept'
}

/** A trailing `+` is a wildcard. An unknown link matches every pattern. */
function matchesLink(pattern: string | undefined, { name }: NodeLink): boolean {
  if (pattern === undefined || name === undefined) return true
  return pattern.endsWith('+') ? name.startsWith(pattern.slice(0, -1)) : name === pattern
}

async function checkFirewalld(link: NodeLink, ports: readonly NodePort[]): Promise<ClosedPorts[]> {
  if (!(await isRunning())) return []
  const bound = link.name && (await call<string>('zone.getZoneOfInterface', ['s', link.name]))
  const ofLink = bound || (await call<string>('getDefaultZone'))
  const active = await call<Record<string, { sources?: string[] }>>('zone.getActiveZones')
  // A zone that is bound to the peers' addresses takes precedence over the zone of the link.
  const ofSources = Object.entries(active)
    .filter(([name]) => !['drop', 'block', 'navstar'].includes(name))
    .filter(([, { sources = [] }]) => sources.some((source) => mayBePeer(source, link)))
  const [ofSubnet] =
    ofSources.find(([, { sources }]) => sources?.some((each) => coversSubnet(each, link))) ?? []
  const zones = [ofSubnet ?? ofLink, ...ofSources.map(([name]) => name)]
  const openings = (await Promise.all(zones.map(listZoneOpenings))).flat()
  const closed = ports.filter((port) => !openings.some((each) => matches(each, port, link)))
  if (closed.length === 0) return []
  const flags = [`--zone=${zones[0]}`, ...closed.map((port) => `--add-port=${formatPort(port)}`)]
  const commands = ['firewall-cmd', 'firewall-cmd --permanent'].map((command) =>
    [command, ...flags].join(' '),
  )
  return [{ problem: describe('firewalld', closed, link), commands }]
}

async function listZoneOpenings(zone: string): Promise<readonly Opening[]> {
  const settings = await call<Settings>('zone.getZoneSettings2', ['s', zone])
  if (settings['target']?.data === 'ACCEPT') return [{}]
  const listPorts = (owner: Settings): Opening[] =>
    listOf(owner, 'ports').map((text) => {
      const [ports, protocol] = text.split('/')
      return { ports, protocol }
    })
  const readService = async (name: string) =>
    listPorts(await call<Settings>('getServiceSettings2', ['s', name]))
  const rich = listOf(settings, 'rules_str')
    .filter((rule) => / accept\b/.test(rule) && !/ (icmp-type|source-port) /.test(rule))
    .map(async (rule): Promise<Opening[]> => {
      const field = (name: string) => new RegExp(` ${name}="([^"]+)"`).exec(rule)?.[1]
      const service = field('service name')
      if (service !== undefined) return readService(service)
      const protocol = field('protocol(?: value)?')
      return [{ source: field('source address'), protocol, ports: field('port port') }]
    })
  const others = await Promise.all([...listOf(settings, 'services').map(readService), ...rich])
  return [...listPorts(settings), ...others.flat()]
}

function matches({ source, protocol, ports }: Opening, wanted: NodePort, link: NodeLink): boolean {
  if (protocol !== undefined && protocol !== wanted.protocol) return false
  if (ports === undefined) return source === undefined || mayBePeer(source, link)
  return ports.split(',').some((range) => {
    const [first = 0, last = first] = range.split(/[-:]/).map(Number)
    return first <= wanted.port && wanted.port <= last
  })
}

function mayBePeer(source: string, { subnets }: NodeLink): boolean {
  const range = parseCidr(source) ?? parseCidr(`${source}/128`) ?? parseCidr(`${source}/32`)
  if (range === undefined || subnets.length === 0) return true
  return subnets.some((subnet) => cidrsOverlap(subnet, range))
}

function coversSubnet(source: string, { subnets }: NodeLink): boolean {
  const range = parseCidr(source)
  return subnets.some(
    (subnet) => range && range.prefixLength <= subnet.prefixLength && cidrsOverlap(subnet, range),
  )
}

function formatPort({ port, protocol }: NodePort): string {
  return `${port}/${protocol}`
}

function describe(
  firewall: string,
  closed: readonly NodePort[],
  { name }: NodeLink,
  direction: Direction = 'in',
): string {
  const ports = `${closed.map(formatPort).join(', ')}${name ? ` on ${name}` : ''}`
  return direction === 'in'
    ? `${firewall} blocks ${ports}, so other nodes cannot reach this one`
    : `${firewall} blocks outgoing ${ports}, so this node cannot reach the others`
}
