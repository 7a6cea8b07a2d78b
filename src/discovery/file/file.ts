/**
 * Reads the services file (YAML, see `docs/guides/services-file.md`), resolves its host names, runs
 * the health checks that it defines, and reports one task per backend.
 *
 * An edit costs time in proportion to its size, apart from reading the file: only the changed
 * entries are parsed, and only the tasks of their services are rebuilt. If the file becomes invalid,
 * the last valid version stays in effect.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { raceWithAbort, sleepUntilNextPeriod, Wakeup, withDeadline } from '../../base/clock.ts'
import { errorMessageOf, ignoreError, NavstarError } from '../../base/errors.ts'
import { readOptionalFile, replaceFile, watchContents } from '../../base/files.ts'
import { readStatus } from '../../base/http.ts'
import type { Log } from '../../base/log.ts'
import { probeTcpPort } from '../../base/net.ts'
import {
  type ReportedTask,
  type TaskKey,
  taskKeyOf,
  type UnresolvedBackend,
} from '../../model/task.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { type BackendHostOptions, HostNames } from '../host-names.ts'
import { type SourceContext, TaskSource } from '../source.ts'
import {
  type ListedEntry,
  parseServicesFile,
  ServicesParser,
  type StaticBackend,
} from './parser.ts'

/**
 * The name of the backup of the last valid services file, in the state directory. The backup is
 * used if the services file is invalid at startup.
 */
const LAST_VALID_COPY = 'last-good-services.yaml'
/** This is also the default namespace. */
const SOURCE = 'services'
const CHECK_INTERVAL_MS = 2000
const RESOLVE_INTERVAL_MS = 5000

export class FileSource extends TaskSource {
  /** True if the file could not be read at start-up, and no saved copy was available either. */
  isCopyMissing = false
  /** Lists the backends whose host name does not resolve. */
  listUnresolved: () => readonly UnresolvedBackend[] = () => []

  /** A missing file is no fault, and the copy of an invalid one stands in for it. */
  override get isUnknown(): boolean {
    if (!this.tasks.snapshot.isComplete) return true
    return this.isCopyMissing && !this.hasResponded && this.status.state === 'stale'
  }
}

/**
 * Watches the services file, a YAML file that defines VIPs and their backends, and reports each
 * backend as a task. An undefined `path` disables this.
 */
export function watchServicesFile(
  ctx: SourceContext,
  path: string | undefined,
  hostOptions: BackendHostOptions,
): FileSource {
  const { clock, scope } = ctx
  const log = ctx.log.child('services')
  const source = new FileSource(ctx, SOURCE, path)
  if (path === undefined) return source.disable()
  const tasks = new FileTasks(source, new HealthChecker(log))
  const [outdated, published, named] = [new Wakeup(), new Wakeup(), new Wakeup()]
  const hosts = new HostNames(ctx, hostOptions, () => outdated.wake())
  let version: FileVersion | undefined
  source.listUnresolved = () => listUnresolved(version?.entries ?? [], hosts)
  scope.run(async (signal) => {
    for await (const next of readVersions(ctx, path, log)) {
      // New names are resolved first, so that a service whose addresses are replaced by a name
      // always has backends.
      const deadline = { clock, timeoutMs: RESOLVE_INTERVAL_MS, signal }
      const names = listHostNames(next.entries)
      const resolving = hosts.add(names)
      await withDeadline(deadline, (end) => raceWithAbort(resolving, end)).catch(
        ignoreError('ETIMEDOUT'),
      )
      hosts.retain(names)
      if (version === undefined)
        source.isCopyMissing = next.isCopyMissing && (next.error ?? hosts.problem()) !== undefined
      version = next
      outdated.wake()
      named.wake()
    }
  })
  scope.run(async (signal) => {
    const resolved = new WeakMap<ListedEntry, Entry>()
    for (;;) {
      await outdated.wait({ signal })
      if (version === undefined) continue
      const { entries, error = hosts.problem(), isAbsent } = version
      if (error === undefined) source.succeed(isAbsent ? 'absent' : 'current')
      else source.fail(error)
      const withAddresses = entries.map((entry) => resolveEntry(entry, hosts, resolved))
      await tasks.replace(withAddresses, signal)
      published.wake()
    }
  })
  scope.run(async (signal) => {
    for (;;) {
      while (!tasks.hasChecks) await published.wait({ signal })
      await clock.sleep(CHECK_INTERVAL_MS, { signal })
      await tasks.recheck(signal)
    }
  })
  scope.run(async (signal) => {
    for (;;) {
      while (hosts.isEmpty) await named.wait({ signal })
      void hosts.refresh()
      await sleepUntilNextPeriod(clock, RESOLVE_INTERVAL_MS, signal)
    }
  })
  return source
}

/** The backends of one entry in the services file. An unchanged entry keeps its array. */
type Entry = readonly StaticBackend[]

function listHostNames(entries: readonly ListedEntry[]): ReadonlySet<string> {
  const names = new Set<string>()
  for (const entry of entries)
    for (const backend of entry) if ('hostName' in backend) names.add(backend.hostName)
  return names
}

function listUnresolved(entries: readonly ListedEntry[], hosts: HostNames): UnresolvedBackend[] {
  if (hosts.problem() === undefined) return []
  return entries.flat().flatMap((backend) => {
    if (!('hostName' in backend)) return []
    const { name, hostName, settings } = backend
    const reason = hosts.failureOf(hostName)
    const vip = `${name}.${settings?.framework ?? SOURCE}`.toLowerCase()
    const hasAddresses = hosts.addressesOf(hostName).length > 0
    return reason === undefined ? [] : { vip, hostName, reason, hasAddresses }
  })
}

/**
 * Replaces each host name with its addresses.
 *
 * @param known the earlier result for each entry, which is returned again if it is still correct
 */
function resolveEntry(
  entry: ListedEntry,
  hosts: HostNames,
  known: WeakMap<ListedEntry, Entry>,
): Entry {
  if (entry.every((backend) => 'address' in backend)) return entry
  const backends = entry.flatMap((backend) => {
    if ('address' in backend) return backend
    const { hostName, ...rest } = backend
    return hosts.addressesOf(hostName).map((address) => ({ ...rest, address }))
  })
  const before = known.get(entry)
  const result = before && isDeepStrictEqual(before, backends) ? before : backends
  known.set(entry, result)
  return result
}

/** Keeps the task table equal to the entries of the services file and the health of their backends. */
export class FileTasks {
  readonly #source: TaskSource
  readonly #checks: HealthChecker
  /** The published entries by name, port and protocol. Several entries can define the same service. */
  #services: ReadonlyMap<string, readonly Entry[]> = new Map()

  constructor(source: TaskSource, checks: HealthChecker) {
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
    const changes = new Map<TaskKey, ReportedTask | undefined>()
    for (const backend of replaced) changes.set(taskKeyOf(SOURCE, formatTaskId(backend)), undefined)
    let previous: ReportedTask | undefined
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

/** The result of reading the services file once. */
interface FileVersion {
  /** The file's entries, or those of the last valid version if there is an error. */
  readonly entries: readonly ListedEntry[]
  readonly error?: NavstarError
  readonly isAbsent?: boolean
  /** True if the state directory had no usable backup when the daemon started. */
  readonly isCopyMissing: boolean
}

/** Yields a version each time the services file changes, and saves a backup of each valid one. */
async function* readVersions(
  { stateDirectory, state, clock, scope }: SourceContext,
  path: string,
  log: Log,
): AsyncGenerator<FileVersion> {
  const copy = join(stateDirectory, LAST_VALID_COPY)
  const parser = new ServicesParser()
  let entries: readonly ListedEntry[] | undefined
  let isCopyMissing = !existsSync(copy)
  for await (const text of watchContents(path, clock, scope.signal)) {
    try {
      if (text instanceof Error) throw text
      entries = text ? await parser.parse(text, path) : []
      await state?.write(LAST_VALID_COPY, () => replaceFile(copy, text ?? ''))
      yield { entries, isAbsent: text === undefined, isCopyMissing }
    } catch (cause) {
      entries ??= await readLastValidCopy(copy, log)
      isCopyMissing = entries === undefined
      entries ??= []
      const error = new NavstarError('SERVICES_INVALID', { attempt: `read ${path}`, cause })
      yield { entries, error, isCopyMissing }
    }
  }
}

/**
 * Returns the entries from a backup of the last valid services file, or undefined if the backup is
 * missing, empty or unreadable.
 */
async function readLastValidCopy(
  copy: string,
  log: Log,
): Promise<readonly ListedEntry[] | undefined> {
  try {
    const text = await readOptionalFile(copy)
    return text ? await new ServicesParser().parse(text, copy) : undefined
  } catch (error) {
    log.warn('failed to read the saved copy of the services file', { error })
    return undefined
  }
}

const TIMEOUT_MS = 2000
const MAX_IN_FLIGHT = 128
/**
 * A healthy backend becomes unhealthy after this many consecutive failed health checks. A new
 * backend becomes unhealthy at its first failure.
 */
const MAX_FAILURES = 2

/** Runs the health checks that the services file defines, and counts consecutive failures. */
export class HealthChecker {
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
  const url = new URL(`http://${formatEndpoint({ address, port })}`)
  try {
    const status = await readStatus(url, { path: check.path, signal })
    return status >= 200 && status < 400 ? undefined : `HTTP ${status}`
  } catch (error) {
    return signal.aborted ? 'timeout' : errorMessageOf(error)
  }
}

/** Returns an id such as `web:80/tcp`. */
function formatServiceId({ name, vipPort, protocol, settings }: StaticBackend): string {
  const framework = settings?.framework === undefined ? '' : `@${settings.framework}`
  return `${settings?.label ?? name}${framework}:${vipPort}/${protocol}`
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
  previous: ReportedTask | undefined,
): ReportedTask {
  const { name, vipPort, protocol, address, port, settings } = backend
  const id = formatTaskId(backend)
  const vip = `${settings?.label ?? `/${name}`}:${vipPort}`
  const vipOptions = settings?.options.map(([option, value]) => ({ vip, option, value }))
  const known = previous?.ports[0]
  const isSame =
    known?.port === port &&
    known.protocol === protocol &&
    known.vips[0] === vip &&
    isDeepStrictEqual(known.vipOptions, vipOptions)
  return {
    key: taskKeyOf(SOURCE, id),
    id,
    name,
    source: SOURCE,
    namespace: settings?.framework ?? SOURCE,
    phase: 'running',
    health: isHealthy ? 'healthy' : 'unhealthy',
    ...(backend.check && { hasHealthCheck: true }),
    runtime: 'unknown',
    addresses: [address],
    ...(settings?.labels && { labels: settings.labels }),
    ports:
      previous && isSame
        ? previous.ports
        : [{ protocol, port, vips: [vip], ...(vipOptions && { vipOptions }) }],
  }
}
