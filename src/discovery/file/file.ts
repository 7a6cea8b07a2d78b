/**
 * Reads the services file (YAML, see `docs/without-mesos.md`), runs the health checks that it
 * defines, and reports one task per backend.
 *
 * An edit costs time in proportion to its size, apart from reading the file: only the changed
 * entries are parsed, and only the tasks of their services are rebuilt. If the file becomes invalid,
 * the last valid version stays in effect.
 */
import { join } from 'node:path'
import { AsyncWakeupSignal } from '../../base/clock.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { readOptionalFile, replaceFile, watchFileContents } from '../../base/files.ts'
import type { Log } from '../../base/log.ts'
import { http, probeTcpPort } from '../../base/net.ts'
import { suggestSpelling } from '../../base/text.ts'
import { parseYaml } from '../../base/yaml.ts'
import { parseYamlListItem, splitYamlList } from '../../base/yaml-list.ts'
import { SERVICES_FILE_FRAMEWORK } from '../../model/backend.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { type Ip, isLoopback, isWildcard } from '../../model/ip.ts'
import { type Port, type Protocol, parseProtocol, toPort } from '../../model/port.ts'
import { type TaskKey, type TaskWithoutAgentIp, taskKeyOf } from '../../model/task.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { type DiscoveryContext, TaskSource } from '../source.ts'

/**
 * The name of the backup of the last valid services file, in the state directory. The backup is
 * used if the services file is invalid at startup.
 */
const LAST_VALID_COPY = 'last-good-services.yaml'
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
  const tasks = new ServicesFileTasks(source, new ServicesFileHealthChecker(log))
  const changed = new AsyncWakeupSignal()
  scope.run(async (signal) => {
    for await (const entries of readValidVersions(ctx, path, { source, log })) {
      await tasks.replace(entries, signal)
      changed.wake()
    }
  })
  scope.run(async (signal) => {
    for (;;) {
      while (!tasks.hasChecks) await changed.wait({ signal })
      await clock.sleep(CHECK_INTERVAL_MS, { signal })
      await tasks.recheck(signal)
    }
  })
  return source
}

/** The backends of one entry in the services file. An unchanged entry keeps its array. */
type Entry = readonly StaticBackend[]

/** Keeps the task table equal to the entries of the services file and the health of their backends. */
export class ServicesFileTasks {
  readonly #source: TaskSource
  readonly #checks: ServicesFileHealthChecker
  /** The published entries by name, port and protocol. Several entries can define the same service. */
  #services: ReadonlyMap<string, readonly Entry[]> = new Map()

  constructor(source: TaskSource, checks: ServicesFileHealthChecker) {
    this.#source = source
    this.#checks = checks
  }

  get hasChecks(): boolean {
    return this.#listCheckedEntries().length > 0
  }

  /**
   * Publishes a new version of the file. New backends are checked first, because a daemon restart
   * would otherwise take healthy backends out of service briefly. Calls must not overlap.
   */
  async replace(entries: readonly Entry[], signal: AbortSignal): Promise<void> {
    const before = this.#services
    const services = Map.groupBy(entries, ([first]) => (first ? formatServiceId(first) : ''))
    const changed = [...new Set([...before.keys(), ...services.keys()])].filter((id) => {
      const [old, now] = [before.get(id), services.get(id)]
      return old?.length !== now?.length || old?.some((entry, at) => entry !== now?.[at])
    })
    const oldBackends = changed.flatMap((id) => before.get(id)?.flat() ?? [])
    const backends = changed.flatMap((id) => services.get(id)?.flat() ?? [])
    await this.#checks.checkNew(backends, signal)
    this.#checks.forget(oldBackends, { except: backends })
    this.#services = services
    this.#publish(backends, oldBackends)
  }

  /** Runs all health checks once, and publishes the services in which a result has changed. */
  async recheck(signal: AbortSignal): Promise<void> {
    const changed = await this.#checks.recheck(this.#listCheckedEntries().flat(), signal)
    const ids = [...new Set(changed.map(formatServiceId))]
    this.#publish(ids.flatMap((id) => this.#services.get(id)?.flat() ?? []))
  }

  #listCheckedEntries(): readonly Entry[] {
    return [...this.#services.values()].flat().filter(([first]) => first?.check !== undefined)
  }

  #publish(backends: readonly StaticBackend[], replaced: readonly StaticBackend[] = []): void {
    const changes = new Map<TaskKey, TaskWithoutAgentIp | undefined>()
    for (const backend of replaced)
      changes.set(taskKeyOf(SERVICES_FILE_FRAMEWORK, formatTaskId(backend)), undefined)
    let previous: TaskWithoutAgentIp | undefined
    for (const backend of backends) {
      previous = backendToTask(backend, this.#checks.isHealthy(backend), previous)
      changes.set(previous.key, previous)
    }
    this.#source.update(changes)
  }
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
 * Yields the entries each time the services file changes and is valid, and saves a backup of that
 * version.
 */
async function* readValidVersions(
  { stateDirectory, state, clock, scope }: DiscoveryContext,
  path: string,
  { source, log }: { readonly source: TaskSource; readonly log: Log },
): AsyncGenerator<readonly Entry[]> {
  const copy = join(stateDirectory, LAST_VALID_COPY)
  const parser = new ServicesFileParser()
  for await (const text of watchFileContents(path, clock, scope.signal)) {
    try {
      if (text instanceof Error) throw text
      const entries = text ? await parser.parse(text, path) : []
      await state?.write(LAST_VALID_COPY, () => replaceFile(copy, text ?? ''))
      source.succeed(text === undefined ? 'absent' : 'current')
      yield entries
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
 * Returns the entries from a backup of the last valid services file, or undefined if the backup is
 * missing, empty or unreadable.
 */
async function readLastValidCopy(copy: string, log: Log): Promise<readonly Entry[] | undefined> {
  try {
    const text = await readOptionalFile(copy)
    return text ? await new ServicesFileParser().parse(text, copy) : undefined
  } catch (error) {
    log.warn('failed to read the saved copy of the services file', { error })
    return undefined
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
  return (await new ServicesFileParser().parse(text, path)).flat()
}

/** Parses successive versions of a services file, and reuses the entries whose text is unchanged. */
export class ServicesFileParser {
  #known: ReadonlyMap<string, { readonly text: string; readonly entry: Entry }> = new Map()

  /** @throws Error as {@link parseServicesFile} does */
  async parse(text: string, path: string): Promise<readonly Entry[]> {
    return (await this.#parseEntries(text)) ?? parseWholeFile(text, path)
  }

  /** Returns undefined if the file has a problem, or if its entries cannot be parsed one by one. */
  async #parseEntries(text: string): Promise<readonly Entry[] | undefined> {
    const items = splitYamlList(text, 'services')
    if (items === undefined) return undefined
    const known = new Map<string, { readonly text: string; readonly entry: Entry }>()
    const entries: Entry[] = []
    let isValid = true
    const report: Report = () => {
      isValid = false
    }
    for (const item of items) {
      let parsed = this.#known.get(item)
      if (parsed === undefined) {
        // The text is copied, because a substring would keep this version of the file in memory.
        const copy = Buffer.from(item).toString()
        parsed = { text: copy, entry: parseService(await parseYamlListItem(copy), report) }
        if (!isValid) return undefined
      }
      known.set(parsed.text, parsed)
      entries.push(parsed.entry)
    }
    this.#known = known
    return entries
  }
}

async function parseWholeFile(text: string, path: string): Promise<readonly Entry[]> {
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

function parseService(service: unknown, report: Report): StaticBackend[] {
  const fields = parseMapping(service, Object.keys(EXPECTED), report)
  if (fields === undefined) return []
  const read = <T>(key: keyof typeof EXPECTED, parse: (value: unknown) => T | undefined) =>
    parse(fields[key]) ?? report([key], `${key}: expected ${EXPECTED[key]}`)
  const name = read('name', parseServiceName)
  const vipPort = read('port', toPort)
  const protocol = read('protocol', (value = 'tcp') => parseProtocol(asText(value)))
  const check = 'health-check' in fields ? read('health-check', parseHealthCheck) : undefined
  const backends = (read('backends', asList) ?? []).map((value, index) => {
    const reject = (reason: string) =>
      report(['backends', index], `backend ${JSON.stringify(value)}: ${reason}`)
    const endpoint = parseEndpoint(asText(value))
    const port = toPort(endpoint?.port)
    if (!endpoint || !port)
      return reject('expected an IP address and a port, such as 10.0.0.5:8080')
    const { address } = endpoint
    if (isLoopback(address) || isWildcard(address))
      return reject('expected an address that other hosts and containers can reach')
    return name && vipPort && protocol
      ? { name, vipPort, protocol, address, port, check }
      : undefined
  })
  return backends.filter((backend) => backend !== undefined)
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
  readonly #failures = new Map<string, number>()

  constructor(log: Log) {
    this.#log = log
  }

  /** A backend without a health check is always healthy. */
  isHealthy(backend: StaticBackend): boolean {
    if (backend.check === undefined) return true
    return (this.#failures.get(formatTaskId(backend)) ?? MAX_FAILURES) < MAX_FAILURES
  }

  /** Checks the backends that have a health check but no result yet. */
  async checkNew(backends: readonly StaticBackend[], signal: AbortSignal): Promise<void> {
    const unchecked = backends.filter(
      (each) => each.check !== undefined && !this.#failures.has(formatTaskId(each)),
    )
    await probeAll(unchecked, signal, (backend, cause) =>
      this.#record(formatTaskId(backend), MAX_FAILURES - 1, cause),
    )
  }

  /** Checks backends again, and returns those whose health has changed. */
  async recheck(backends: readonly StaticBackend[], signal: AbortSignal): Promise<StaticBackend[]> {
    const changed: StaticBackend[] = []
    const distinct = new Map(backends.map((each) => [formatTaskId(each), each]))
    await probeAll([...distinct.values()], signal, (backend, cause) => {
      const id = formatTaskId(backend)
      const failures = this.#failures.get(id)
      if (failures === undefined) return // The backend was removed during the check.
      const wasHealthy = this.isHealthy(backend)
      this.#record(id, failures, cause)
      if (wasHealthy !== this.isHealthy(backend)) changed.push(backend)
    })
    return changed
  }

  /** Drops the results of backends, unless they are also in `except` with a health check. */
  forget(backends: readonly StaticBackend[], { except }: { except: Entry }): void {
    const kept = new Set(except.filter(({ check }) => check).map(formatTaskId))
    for (const id of backends.map(formatTaskId)) if (!kept.has(id)) this.#failures.delete(id)
  }

  #record(id: string, earlierFailures: number, cause: string | undefined): void {
    const count = cause === undefined ? 0 : earlierFailures + 1
    if (count === MAX_FAILURES)
      this.#log.warn('backend failed its health check', { task: id, cause })
    this.#failures.set(id, count)
  }
}

async function probeAll(
  backends: readonly StaticBackend[],
  signal: AbortSignal,
  onResult: (backend: StaticBackend, cause: string | undefined) => void,
): Promise<void> {
  const waiting = backends.values()
  const work = async () => {
    for (const backend of waiting) {
      signal.throwIfAborted()
      onResult(backend, await probeBackend(backend))
    }
  }
  await Promise.all(backends.slice(0, MAX_IN_FLIGHT).map(work))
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

/** Returns an id such as `web:80/tcp`. */
function formatServiceId({ name, vipPort, protocol }: StaticBackend): string {
  return `${name}:${vipPort}/${protocol}`
}

/** Returns an id such as `web:80/tcp@10.0.0.5:8080`, which is identical on all hosts. */
function formatTaskId(backend: StaticBackend): string {
  // `join` stores one flat string, which takes less memory than the tree that `+` builds.
  return [formatServiceId(backend), formatEndpoint(backend)].join('@')
}

/** @param previous another task, whose list of ports is shared if it is equal, to save memory */
function backendToTask(
  backend: StaticBackend,
  isHealthy: boolean,
  previous: TaskWithoutAgentIp | undefined,
): TaskWithoutAgentIp {
  const { name, vipPort, protocol, address, port } = backend
  const id = formatTaskId(backend)
  const vip = `/${name}:${vipPort}`
  const known = previous?.ports[0]
  const isSame = known?.port === port && known.protocol === protocol && known.vips[0] === vip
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
    ports: previous && isSame ? previous.ports : [{ protocol, port, vips: [vip] }],
  }
}
