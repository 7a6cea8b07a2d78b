/** The format of the services file; `docs/without-mesos.md` describes it. */
import { nearest } from '../base/nearest.ts'
import { parseYaml } from '../base/yaml.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { type Ip, isLoopback, isWildcard } from '../model/ip.ts'
import { mangleName } from '../model/name.ts'
import { type Port, type Protocol, parseProtocol, toPort } from '../model/port.ts'

/** One backend of one service. */
export interface ListedBackend {
  /** The service's name, e.g. `web`. */
  readonly name: string
  readonly vipPort: Port
  readonly protocol: Protocol
  readonly address: Ip
  readonly port: Port
  readonly check: HealthCheck | undefined
}

type HealthCheck = { readonly kind: 'tcp' } | { readonly kind: 'http'; readonly path: string }

/** Keys and indexes that lead to a value. */
type Path = readonly (string | number)[]
type Report = (at: Path, problem: string) => undefined

const EXPECTED = {
  name: 'a name of lower-case letters, digits, dashes and dots, such as web',
  port: 'a number from 1 to 65535',
  protocol: 'tcp or udp',
  backends: 'a list such as [10.0.0.5:8080]',
  'health-check': 'tcp, http, or http with a path, such as http /healthz',
}

/** Parses a services file. @throws Error that lists every problem with its place, a line each */
export async function parseServices(text: string, path: string): Promise<readonly ListedBackend[]> {
  const { document, faults, placeOf } = await parseYaml(text, path)
  if (faults.length > 0) throw new Error(faults.join('\n'))
  const problems: string[] = []
  const nodeAt = (at: Path): unknown =>
    at.length === 0 ? undefined : (document.getIn(at, true) ?? nodeAt(at.slice(0, -1)))
  const report: Report = (at, problem) => void problems.push(`${placeOf(nodeAt(at))}: ${problem}`)
  const listed = fieldsOf(document.toJS() ?? {}, ['services'], report)?.['services'] ?? []
  const services = listOf(listed) ?? report(['services'], 'services: expected a list') ?? []
  const backends = services.flatMap((service, index) =>
    backendsOf(service, (at, problem) => report(['services', index, ...at], problem)),
  )
  if (problems.length > 0) throw new Error(problems.join('\n'))
  return backends
}

function backendsOf(service: unknown, report: Report): ListedBackend[] {
  const fields = fieldsOf(service, Object.keys(EXPECTED), report)
  if (fields === undefined) return []
  const read = <T>(key: keyof typeof EXPECTED, parse: (value: unknown) => T | undefined) =>
    parse(fields[key]) ?? report([key], `${key}: expected ${EXPECTED[key]}`)
  const name = read('name', nameOf)
  const vipPort = read('port', toPort)
  const protocol = read('protocol', (value = 'tcp') => parseProtocol(String(value)))
  const check = 'health-check' in fields ? read('health-check', checkOf) : undefined
  return (read('backends', listOf) ?? []).flatMap((value, index) => {
    const refuse = (why: string) =>
      report(['backends', index], `backend ${JSON.stringify(value)}: ${why}`) ?? []
    const endpoint = parseEndpoint(String(value))
    const port = toPort(endpoint?.port)
    if (!endpoint || !port)
      return refuse('expected an IP address and a port, such as 10.0.0.5:8080')
    const { address } = endpoint
    if (isLoopback(address) || isWildcard(address))
      return refuse('expected an address that other hosts and containers can reach')
    return name && vipPort && protocol ? { name, vipPort, protocol, address, port, check } : []
  })
}

function fieldsOf(
  value: unknown,
  keys: readonly string[],
  report: Report,
): Readonly<Record<string, unknown>> | undefined {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
    return report([], `expected keys: ${keys.join(', ')}`)
  for (const key of Object.keys(value))
    if (!keys.includes(key)) report([key], `unknown key '${key}'${nearest(key, keys)}`)
  return value as Record<string, unknown>
}

function listOf(value: unknown): readonly unknown[] | undefined {
  return Array.isArray(value) ? value : undefined
}

function nameOf(value: unknown): string | undefined {
  return typeof value === 'string' && value !== '' && mangleName(value) === value
    ? value
    : undefined
}

function checkOf(value: unknown): HealthCheck | undefined {
  if (value === 'tcp') return { kind: 'tcp' }
  const match = /^http(?: +(\/[!-~]*))?$/.exec(String(value))
  return match ? { kind: 'http', path: match[1] ?? '/' } : undefined
}
