/**
 * Reads the services file (YAML, see `docs/without-mesos.md`), runs the health checks that it
 * defines, and reports one task per backend.
 *
 * The file is polled every second rather than watched with inotify, which also covers renames,
 * symbolic links and directories that are created later. If it becomes invalid, the last valid
 * version stays in effect.
 */
import { join } from 'node:path'
import { AsyncWakeupSignal, type Clock, pollUntil } from '../../base/clock.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { createFileChangeDetector, readOptionalFile, replaceFile } from '../../base/files.ts'
import type { Log } from '../../base/log.ts'
import { http, probeTcpPort } from '../../base/net.ts'
import { suggestSpelling } from '../../base/text.ts'
import { parseYaml } from '../../base/yaml.ts'
import { SERVICES_FILE_FRAMEWORK } from '../../model/backend.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { type Ip, isLoopback, isWildcard } from '../../model/ip.ts'
import { type Port, type Protocol, parseProtocol, toPort } from '../../model/port.ts'
import { type TaskWithoutAgentIp, taskKeyOf } from '../../model/task.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { type DiscoveryContext, TaskSource } from '../source.ts'

/**
 * The name of the backup of the last valid services file, in the state directory. The backup is
 * used if the services file is invalid at startup.
 */
const LAST_VALID_COPY = 'last-good-services.yaml'
const READ_INTERVAL_MS = 1000
/**
 * A change to the services file must persist for this long before it is applied, because editors
 * briefly truncate or remove a file while saving.
 */
const SETTLE_MS = 200
const CHECK_INTERVAL_MS = 2000

/**
 * Watches the services file, a YAML file that defines VIPs and their backends, and reports each
 * backend as a task. An undefined `path` disables this.
 */
export function watchServicesFile(ctx: DiscoveryContext, path: string | undefined): TaskSource {
  const { clock, scope } = ctx
  const log = ctx.log.child('services')
  const source = new TaskSource(clock, log)
  if (path === undefined) return source.disable()
  const checks = new ServicesFileHealthChecker(log)
  const changed = new AsyncWakeupSignal()
  let backends: readonly StaticBackend[] = []
  scope.run(async () => {
    for await (backends of readValidVersions(ctx, path, { source, log })) changed.wake()
  })
  // Run the health checks before publishing the backends from the services file. If unchecked
  // backends were published, a daemon restart would briefly take healthy ones out of service.
  scope.run(async (signal) => {
    const limit = { clock, timeoutMs: CHECK_INTERVAL_MS }
    for (;;) {
      await changed.wait({ signal, ...(backends.some(({ check }) => check) && { limit }) })
      source.replace(await checks.checkAll(backends, signal))
    }
  })
  return source
}

/**
 * Validates a services file. Returns its errors with line numbers, or undefined if it is missing.
 */
export async function checkServicesFile(path: string): Promise<readonly string[] | undefined> {
  try {
    const text = await readOptionalFile(path)
    if (text === undefined) return undefined
    await parseServicesFile(text, path)
    return []
  } catch (error) {
    const lines = errorMessageOf(error).split('\n')
    return lines.map((line) => (line.startsWith(path) ? line : `${path}: ${line}`))
  }
}

/**
 * Yields the backends each time the services file changes and is valid, and saves a backup of that
 * version.
 */
async function* readValidVersions(
  { stateDirectory, state, clock, scope }: DiscoveryContext,
  path: string,
  { source, log }: { readonly source: TaskSource; readonly log: Log },
): AsyncGenerator<readonly StaticBackend[]> {
  const copy = join(stateDirectory, LAST_VALID_COPY)
  for await (const text of watchContents(path, clock, scope.signal)) {
    try {
      if (text instanceof Error) throw text
      const backends = text ? await parseServicesFile(text, path) : []
      await state?.write(LAST_VALID_COPY, () => replaceFile(copy, text ?? ''))
      source.succeed(text === undefined ? 'absent' : 'current')
      yield backends
    } catch (cause) {
      const isFirst = source.status.state === 'searching'
      source.fail(new NavstarError('SERVICES_INVALID', { attempt: `read ${path}`, cause }))
      if (!isFirst) continue
      const saved = await readLastValidCopy(copy, log)
      source.isCopyMissing = saved === undefined
      yield saved ?? []
    }
  }
}

/**
 * Returns the backends from a backup of the last valid services file, or undefined if the backup is
 * missing, empty or unreadable.
 */
async function readLastValidCopy(
  copy: string,
  log: Log,
): Promise<readonly StaticBackend[] | undefined> {
  try {
    const text = await readOptionalFile(copy)
    return text ? await parseServicesFile(text, copy) : undefined
  } catch (error) {
    log.warn('failed to read the saved copy of the services file', { error })
    return undefined
  }
}

/**
 * Yields the file's text now and after each change: undefined if missing, an Error if unreadable.
 */
async function* watchContents(
  path: string,
  clock: Clock,
  signal: AbortSignal,
): AsyncGenerator<string | undefined | Error> {
  const read = () => readOptionalFile(path).catch((error: Error) => error)
  let known = await read()
  yield known
  const hasChanged = createFileChangeDetector(path)
  const isDue = () => hasChanged() || known instanceof Error
  for (;;) {
    await pollUntil(isDue, { clock, periodMs: READ_INTERVAL_MS, signal })
    const content = await read()
    if (content?.toString() === known?.toString()) continue
    await clock.sleep(SETTLE_MS, { signal })
    if (content?.toString() !== (await read())?.toString()) continue
    known = content
    yield known
  }
}

/** One backend of a service in the services file. */
export interface StaticBackend {
  /** The service's name, e.g. `web`. */
  readonly name: string
  readonly vipPort: Port
  readonly protocol: Protocol
  readonly address: Ip
  readonly port: Port
  readonly check: HealthCheck | undefined
}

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
}

/**
 * Parses a services file. The checks are written by hand so that they can suggest corrections.
 *
 * @throws Error that lists every problem on its own line, with its position in the file
 */
export async function parseServicesFile(
  text: string,
  path: string,
): Promise<readonly StaticBackend[]> {
  const { document, syntaxErrors: faults, locationOf: placeOf } = await parseYaml(text, path)
  if (faults.length > 0) throw new Error(faults.join('\n'))
  const problems: string[] = []
  const nodeAt = (at: Path): unknown =>
    at.length === 0 ? undefined : (document.getIn(at, true) ?? nodeAt(at.slice(0, -1)))
  const report: Report = (at, problem) => void problems.push(`${placeOf(nodeAt(at))}: ${problem}`)
  const listed = parseMapping(document.toJS() ?? {}, ['services'], report)?.['services'] ?? []
  const services = asList(listed) ?? report(['services'], 'services: expected a list') ?? []
  const backends = services.flatMap((service, index) =>
    parseService(service, (at, problem) => report(['services', index, ...at], problem)),
  )
  if (problems.length > 0) throw new Error(problems.join('\n'))
  return backends
}

function parseService(service: unknown, report: Report): StaticBackend[] {
  const fields = parseMapping(service, Object.keys(EXPECTED), report)
  if (fields === undefined) return []
  const read = <T>(key: keyof typeof EXPECTED, parse: (value: unknown) => T | undefined) =>
    parse(fields[key]) ?? report([key], `${key}: expected ${EXPECTED[key]}`)
  const name = read('name', parseServiceName)
  const vipPort = read('port', toPort)
  const protocol = read('protocol', (value = 'tcp') => parseProtocol(asText(value)))
  const check = 'health-check' in fields ? read('health-check', parseHealthCheck) : undefined
  return (read('backends', asList) ?? []).flatMap((value, index) => {
    const reject = (reason: string) =>
      report(['backends', index], `backend ${JSON.stringify(value)}: ${reason}`) ?? []
    const endpoint = parseEndpoint(asText(value))
    const port = toPort(endpoint?.port)
    if (!endpoint || !port)
      return reject('expected an IP address and a port, such as 10.0.0.5:8080')
    const { address } = endpoint
    if (isLoopback(address) || isWildcard(address))
      return reject('expected an address that other hosts and containers can reach')
    return name && vipPort && protocol ? { name, vipPort, protocol, address, port, check } : []
  })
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

const TIMEOUT_MS = 2000
const MAX_IN_FLIGHT = 128
/**
 * A healthy backend becomes unhealthy after this many consecutive failed health checks. A new
 * backend becomes unhealthy at its first failure.
 */
const MAX_FAILURES = 2

/** Runs the health checks that the services file defines, and counts consecutive failures. */
export class ServicesFileHealthChecker {
  readonly #log: Log
  /** The number of consecutive failed health checks, by task id. */
  #failures: ReadonlyMap<string, number> = new Map()

  constructor(log: Log) {
    this.#log = log
  }

  /** Runs each backend's health check once, and returns one task per backend. */
  async checkAll(
    backends: readonly StaticBackend[],
    signal: AbortSignal,
  ): Promise<TaskWithoutAgentIp[]> {
    const failures = new Map<string, number>()
    const waiting = backends.values()
    const work = async () => {
      for (const backend of waiting) {
        signal.throwIfAborted()
        const id = formatTaskId(backend)
        const cause = await probeBackend(backend)
        const count = cause === undefined ? 0 : (this.#failures.get(id) ?? MAX_FAILURES - 1) + 1
        if (count === MAX_FAILURES)
          this.#log.warn('backend failed its health check', { task: id, cause })
        failures.set(id, count)
      }
    }
    await Promise.all(backends.slice(0, MAX_IN_FLIGHT).map(work))
    this.#failures = failures
    return backends.map((each) =>
      backendToTask(each, (failures.get(formatTaskId(each)) ?? 0) < MAX_FAILURES),
    )
  }
}

/**
 * Runs a backend's health check and returns the reason if it fails, or undefined if it passes. HTTP
 * statuses 200 to 399 pass, as in Mesos.
 */
async function probeBackend({ check, address, port }: StaticBackend): Promise<string | undefined> {
  if (check === undefined) return undefined
  if (check.kind === 'tcp') {
    const result = await probeTcpPort({ address, port }, TIMEOUT_MS)
    return result === 'connected' ? undefined : result
  }
  const signal = AbortSignal.timeout(TIMEOUT_MS)
  return new Promise((resolve) => {
    const request = http.get({ host: address, port, path: check.path, agent: false, signal })
    request.on('error', (error) => resolve(signal.aborted ? 'timeout' : errorMessageOf(error)))
    request.on('close', () => resolve('closed without a response'))
    request.on('response', ({ statusCode = 0 }) => {
      resolve(statusCode >= 200 && statusCode < 400 ? undefined : `HTTP ${statusCode}`)
      request.destroy()
    })
  })
}

/** Returns an id such as `web:80/tcp@10.0.0.5:8080`, which is identical on all hosts. */
function formatTaskId(backend: StaticBackend): string {
  return `${backend.name}:${backend.vipPort}/${backend.protocol}@${formatEndpoint(backend)}`
}

function backendToTask(backend: StaticBackend, isHealthy: boolean): TaskWithoutAgentIp {
  const { name, vipPort, protocol, address, port } = backend
  const id = formatTaskId(backend)
  return {
    key: taskKeyOf(SERVICES_FILE_FRAMEWORK, id),
    id,
    name,
    frameworkId: SERVICES_FILE_FRAMEWORK,
    frameworkName: SERVICES_FILE_FRAMEWORK,
    phase: 'running',
    health: isHealthy ? 'healthy' : 'unhealthy',
    runtime: 'unknown',
    addresses: [address],
    ports: [{ protocol, port, vips: [`/${name}:${vipPort}`] }],
  }
}
