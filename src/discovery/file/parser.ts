/**
 * Parses the services file (YAML, see `docs/guides/services-file.md`). The entries of a valid file
 * are parsed one by one, so that an edit reuses the unchanged ones. A file with any problem is
 * parsed as a whole, which gives each problem its line number.
 */
import { suggestSpelling } from '../../base/suggest.ts'
import { parseYaml } from '../../base/yaml.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { parseEndpoint, parseHostName } from '../../model/endpoint.ts'
import { type Ip, isLoopback, isWildcard, parseIp } from '../../model/ip.ts'
import { type Port, type Protocol, parsePort, parseProtocol, toPort } from '../../model/port.ts'
import { selectLabels, type TaskLabels } from '../../model/task.ts'
import { VIP_OPTION_SYNTAX } from '../../model/vip-options.ts'
import { parseYamlItem, splitYamlList } from './yaml-list.ts'

/** One backend of a service in the services file. */
export interface StaticBackend {
  /** The service's name, e.g. `web`. */
  readonly name: string
  readonly vipPort: Port
  readonly protocol: Protocol
  readonly address: Ip
  readonly port: Port
  readonly check: HealthCheck | undefined
  readonly settings?: VipSettings
}

/** The optional keys of a service that describe its VIP. All backends of the service share them. */
interface VipSettings {
  /** The framework whose VIP the service joins, e.g. `marathon`. */
  readonly framework: string | undefined
  /** The spelling of the name in that framework's labels, if it is not `/NAME`. */
  readonly label: string | undefined
  /** The VIP options as in task labels, e.g. `['SLOW_START', '30s']`. */
  readonly options: readonly (readonly [option: string, value: string])[]
  readonly labels?: TaskLabels | undefined
}

/** A backend as the file lists it, with either an address or a host name. */
type ListedBackend =
  | StaticBackend
  | (Omit<StaticBackend, 'address'> & { readonly hostName: string })

/** The backends of one entry in the services file. An unchanged entry keeps its array. */
export type ListedEntry = readonly ListedBackend[]

type HealthCheck = { readonly kind: 'tcp' } | { readonly kind: 'http'; readonly path: string }

/** The keys and indexes that lead to a value in the YAML document. */
type Path = readonly (string | number)[]
type Report = (at: Path, problem: string) => undefined

const EXPECTED = {
  name: 'a name of lower-case letters, digits, dashes and dots, such as web',
  port: 'a number from 1 to 65535',
  protocol: 'tcp or udp',
  backends: 'a list such as [10.0.0.5:8080]',
  'health-check': 'tcp, http, or http with a path, such as http /healthz',
  framework: 'the name of a framework, such as marathon',
  label: 'a spelling of the name, such as /Web for the name web',
  labels: 'labels for Traefik or Prometheus, such as { traefik.enable: true }',
}

/** Maps a key such as `slow-start` to the name of its VIP option. */
const OPTION_KEYS: ReadonlyMap<string, string> = new Map(
  [...VIP_OPTION_SYNTAX.keys()].map((name) => [name.toLowerCase().replaceAll('_', '-'), name]),
)
const SERVICE_KEYS = [...Object.keys(EXPECTED), ...OPTION_KEYS.keys()]

/**
 * Parses a services file. The checks are written by hand so that they can suggest corrections.
 *
 * @throws Error that lists every problem on its own line, with its position in the file
 */
export async function parseServicesFile(text: string, path: string): Promise<ListedEntry> {
  return (await new ServicesParser().parse(text, path)).flat()
}

/** Parses successive versions of a services file, and reuses the entries whose text is unchanged. */
export class ServicesParser {
  #known: ReadonlyMap<string, { readonly text: string; readonly entry: ListedEntry }> = new Map()

  /** @throws Error as {@link parseServicesFile} does */
  async parse(text: string, path: string): Promise<readonly ListedEntry[]> {
    return (await this.#parseEntries(text)) ?? parseWholeFile(text, path)
  }

  /** Returns undefined if the file has a problem, or if its entries cannot be parsed one by one. */
  async #parseEntries(text: string): Promise<readonly ListedEntry[] | undefined> {
    const items = splitYamlList(text, 'services')
    if (items === undefined) return undefined
    const known = new Map<string, { readonly text: string; readonly entry: ListedEntry }>()
    const entries: ListedEntry[] = []
    let isValid = true
    const report: Report = () => {
      isValid = false
    }
    for (const item of items) {
      let parsed = this.#known.get(item)
      if (parsed === undefined) {
        // The text is copied, because a substring would keep this version of the file in memory.
        const copy = Buffer.from(item).toString()
        parsed = { text: copy, entry: parseService(await parseYamlItem(copy), report) }
        if (!isValid) return undefined
      }
      known.set(parsed.text, parsed)
      entries.push(parsed.entry)
    }
    this.#known = known
    return entries
  }
}

async function parseWholeFile(text: string, path: string): Promise<readonly ListedEntry[]> {
  const { document, syntaxErrors: faults, locationOf: placeOf } = await parseYaml(text, path)
  if (faults.length > 0) throw new Error(faults.join('\n'))
  const problems: string[] = []
  const nodeAt = (at: Path): unknown =>
    at.length === 0 ? undefined : (document.getIn(at, true) ?? nodeAt(at.slice(0, -1)))
  const report: Report = (at, problem) => void problems.push(`${placeOf(nodeAt(at))}: ${problem}`)
  const listed = parseMapping(document.toJS() ?? {}, ['services'], report)?.['services'] ?? []
  const services = asList(listed) ?? report(['services'], 'services: expected a list') ?? []
  const entries = services.map((service, index) =>
    parseService(service, (at, problem) => report(['services', index, ...at], problem)),
  )
  if (problems.length > 0) throw new Error(problems.join('\n'))
  return entries
}

function parseService(service: unknown, report: Report): ListedEntry {
  const fields = parseMapping(service, SERVICE_KEYS, report)
  if (fields === undefined) return []
  const read = <T>(key: keyof typeof EXPECTED, parse: (value: unknown) => T | undefined) =>
    parse(fields[key]) ?? report([key], `${key}: expected ${EXPECTED[key]}`)
  const name = read('name', parseServiceName)
  const vipPort = read('port', toPort)
  const protocol = read('protocol', (value = 'tcp') => parseProtocol(asText(value)))
  const check = 'health-check' in fields ? read('health-check', parseHealthCheck) : undefined
  const framework = 'framework' in fields ? read('framework', parseFramework) : undefined
  const label = 'label' in fields ? read('label', (value) => parseLabel(value, name)) : undefined
  const options = parseOptions(fields, report)
  const labels = 'labels' in fields ? read('labels', parseLabels) : undefined
  const settings = (framework || label || labels || options.length > 0) && {
    framework,
    label,
    options,
    ...(labels && { labels }),
  }
  const backends = (read('backends', asList) ?? []).map((value, index) => {
    const target = parseBackend(asText(value))
    if (typeof target === 'string')
      return report(['backends', index], `backend ${JSON.stringify(value)}: ${target}`)
    if (!name || !vipPort || !protocol) return undefined
    const { port } = target
    const backend: ListedBackend =
      'address' in target
        ? { name, vipPort, protocol, address: target.address, port, check }
        : { name, vipPort, protocol, hostName: target.hostName, port, check }
    return settings ? { ...backend, settings } : backend
  })
  return backends.filter((backend) => backend !== undefined)
}

/** Returns the problem as text if the backend is invalid. */
function parseBackend(text: string) {
  const endpoint = parseEndpoint(text)
  const [, host = '', digits = ''] = /^(.*):(\d+)$/.exec(text) ?? []
  const port = parsePort(digits)
  const hostName = endpoint ? undefined : parseHostName(host.toLowerCase())
  if (port && hostName && hostName !== 'localhost') return { hostName, port }
  if (!port || !(endpoint || hostName))
    return 'expected an IP address or a host name, and a port, such as 10.0.0.5:8080'
  if (!endpoint || isLoopback(endpoint.address) || isWildcard(endpoint.address))
    return 'expected an address that other hosts and containers can reach'
  return { address: endpoint.address, port }
}

function parseOptions(fields: Readonly<Record<string, unknown>>, report: Report) {
  const options: (readonly [option: string, value: string])[] = []
  for (const [key, option] of OPTION_KEYS) {
    if (!(key in fields)) continue
    const value = typeof fields[key] === 'object' ? '' : String(fields[key])
    const [expected, parse] = VIP_OPTION_SYNTAX.get(option) ?? []
    if (parse?.(value.toLowerCase())) options.push([option, value])
    else report([key], `${key}: expected ${expected}`)
  }
  return options
}

function parseFramework(value: unknown): string | undefined {
  return toDnsName(asText(value)) === '' ? undefined : asText(value)
}

function parseLabel(value: unknown, name: string | undefined): string | undefined {
  const text = asText(value)
  return toDnsName(text) === name && parseIp(text) === undefined ? text : undefined
}

function parseLabels(value: unknown): TaskLabels | undefined {
  const pairs = Object.entries(value ?? {})
  const { labels = {} } = selectLabels(
    pairs.map(([key, each]) => [key, typeof each === 'object' ? each : String(each)]),
  )
  return pairs.length > 0 && Object.keys(labels).length === pairs.length ? labels : undefined
}

function parseMapping(
  value: unknown,
  keys: readonly string[],
  report: Report,
): Readonly<Record<string, unknown>> | undefined {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
    return report([], `expected keys: ${keys.join(', ')}`)
  for (const key of Object.keys(value))
    if (!keys.includes(key)) report([key], `unknown key '${key}'${suggestSpelling(key, keys)}`)
  return value as Record<string, unknown>
}

function asList(value: unknown): readonly unknown[] | undefined {
  return Array.isArray(value) ? value : undefined
}

function asText(value: unknown): string {
  return typeof value === 'string' ? value : ''
}

function parseServiceName(value: unknown): string | undefined {
  return typeof value === 'string' && value !== '' && toDnsName(value) === value ? value : undefined
}

function parseHealthCheck(value: unknown): HealthCheck | undefined {
  if (value === 'tcp') return { kind: 'tcp' }
  const match = /^http(?: +(\/[!-~]*))?$/.exec(asText(value))
  return match ? { kind: 'http', path: match[1] ?? '/' } : undefined
}
