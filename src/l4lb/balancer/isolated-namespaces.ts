/**
 * Serves VIPs in containers that have no route to their host, for example on a network without a
 * default route. The host's nftables and IPVS rules never see the packets of such a container, so
 * the services are also programmed inside its network namespace. The `ebpf` dataplane does not need
 * this, because it translates addresses in `connect`, unless it is restricted to the host's
 * namespace or a service has a retry time.
 *
 * The program that creates such a container writes a file with the path of the namespace into
 * `namespaceDirectory`. It names the file after the container, and deletes the file before it
 * removes the container.
 *
 * **Source:** dcos-net `dcos_l4lb_netns_watcher.erl`, dcos-cni `cmd/l4lb`
 */
import { readdir, readFile, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { fallBack, ignoreAbort } from '../../base/errors.ts'
import { createChangeDetector } from '../../base/files.ts'
import type { Log } from '../../base/log.ts'
import { createReconciler } from '../../base/reconciler.ts'
import type { Table } from '../../base/table.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { isPassivePhase } from '../../model/migration.ts'
import type { Service, ServiceKey } from '../../model/vip.ts'
import type { L4lbOptions } from '../config.ts'
import type { Dataplane, DataplaneKind } from '../dataplane/dataplane.ts'
import { retireTable } from '../dataplane/nftables/retire.ts'
import { openIsolated } from '../dataplane/open.ts'
import { ServiceSync } from './sync.ts'

type NamespaceOptions = Pick<L4lbOptions, 'namespaceDirectory' | 'ranges'> &
  Partial<Pick<L4lbOptions, 'bpfNamespaces' | 'migration'>>

/** The load balancer of the host's network namespace. Its services are copied into containers. */
interface HostBalancer {
  readonly services: Table<ServiceKey, Service>
  readonly dataplane: Pick<Dataplane, 'kind'>
}

/** A container's network namespace, and the dataplane (nftables or IPVS) to run inside it. */
interface DesiredNamespace {
  readonly path: string
  readonly kind: Exclude<DataplaneKind, 'ebpf'>
}

const INTERVAL_MS = 1_000
const MAX_BACKOFF_MS = 30_000

/** Programs the VIPs into each container network namespace that `namespaceDirectory` lists. */
export class IsolatedBalancer {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health'>
  readonly #options: NamespaceOptions
  readonly #host: HostBalancer
  readonly #log: Log
  /**
   * The container network namespaces in which VIPs are being programmed. Each key combines the
   * container name and the namespace's inode. Each value is a function that
   * stops updating that namespace.
   */
  readonly #served = new Map<string, () => Promise<void>>()
  /** The paths of the namespaces that failed to open in the last poll. */
  #failed: ReadonlySet<string> = new Set()
  #hasFiles = true
  /** It stays true, because the tables in the containers must be kept up to date. */
  #hasRetries = false

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health'>,
    options: NamespaceOptions,
    host: HostBalancer,
  ) {
    this.#ctx = ctx
    this.#options = options
    this.#host = host
    this.#log = ctx.log.child('l4lb')
  }

  get count(): number {
    return this.#served.size
  }

  async run(signal: AbortSignal): Promise<void> {
    if (this.#options.migration === 'observe') await this.#retireTables()
    if (isPassivePhase(this.#options.migration)) return
    const { clock, health } = this.#ctx
    const { services } = this.#host
    this.#hasRetries = [...services.snapshot.rows.values()].some(({ retry }) => retry)
    const unsubscribe = services.onChange(({ keys, snapshot }) => {
      for (const key of keys) this.#hasRetries ||= snapshot.rows.get(key)?.retry !== undefined
    })
    signal.addEventListener('abort', unsubscribe, { once: true })
    const hasChanged = createChangeDetector(this.#options.namespaceDirectory)
    // Each container has a file in the directory, containing the path of its network namespace.
    // Rescan periodically while any such file exists. The directory's modification time is not
    // enough: it stays the same when a file is rewritten or a namespace is deleted.
    const isDue = () =>
      this.#served.size > 0 || (this.#kind() !== undefined && (hasChanged() || this.#hasFiles))
    while (!signal.aborted) {
      await health.attempt('NAMESPACE_SYNC_FAILED', () => this.#scan())
      await pollUntil(isDue, { clock, periodMs: INTERVAL_MS, signal }).catch(ignoreAbort(signal))
    }
  }

  async #scan(): Promise<void> {
    const desired = await this.#readDesired()
    await this.#keepOnly(desired)
    const failed = new Set<string>()
    for (const [identity, namespace] of desired) {
      if (this.#served.has(identity)) continue
      if (!(await this.#serve(identity, namespace))) failed.add(namespace.path)
    }
    for (const path of this.#failed.difference(failed))
      this.#ctx.health.clear('NAMESPACE_SYNC_FAILED', path)
    this.#failed = failed
  }

  /** Leaves the containers' new connections to dcos-net, if an earlier daemon has served them. */
  async #retireTables(): Promise<void> {
    for (const { path } of await listIsolatedNamespaces(this.#options.namespaceDirectory)) {
      try {
        const kernel = await openNamespace(path)
        await retireTable(kernel).finally(() => kernel.close())
      } catch (error) {
        this.#log.warn('failed to retire the table of an isolated namespace', { path, error })
      }
    }
  }

  /** Stops updating the containers' network namespaces. Their programmed services stay in place. */
  async close(): Promise<void> {
    await this.#keepOnly(new Map())
  }

  /**
   * Closes all network namespaces that are not in `desired`. An open file descriptor would keep the
   * namespace of a deleted container alive.
   */
  async #keepOnly(desired: ReadonlyMap<string, DesiredNamespace>): Promise<void> {
    for (const [identity, stop] of this.#served) {
      if (desired.has(identity)) continue
      this.#served.delete(identity)
      await stop()
    }
  }

  /** Returns the dataplane to run inside containers, or undefined if the socket hooks serve them. */
  #kind(): DesiredNamespace['kind'] | undefined {
    const { kind } = this.#host.dataplane
    if (kind !== 'ebpf') return kind
    return this.#options.bpfNamespaces === 'host' || this.#hasRetries ? 'nftables' : undefined
  }

  /** Returns the network namespaces that need VIPs, as listed by files in `namespaceDirectory`. */
  async #readDesired(): Promise<ReadonlyMap<string, DesiredNamespace>> {
    const options = this.#options
    const kind = this.#kind()
    if (kind === undefined) return new Map()
    this.#hasFiles = true // A read that fails is repeated.
    this.#hasFiles = (await listFiles(options.namespaceDirectory)).length > 0
    const named = await listIsolatedNamespaces(options.namespaceDirectory)
    return new Map(named.map(({ identity, path }) => [identity, { path, kind }]))
  }

  async #serve(identity: string, { path, kind }: DesiredNamespace): Promise<boolean> {
    const { log } = this.#ctx
    try {
      const dataplane = await openIsolated(path, kind, {
        ranges: this.#options.ranges,
        log,
      })
      this.#served.set(identity, this.#start(dataplane, path))
      this.#log.info('serving VIPs in isolated namespace', { path })
      return true
    } catch (error) {
      this.#ctx.health.set('NAMESPACE_SYNC_FAILED', error, { subject: path })
      return false
    }
  }

  /** Starts syncing the host's services to a namespace's dataplane. Returns a stop function. */
  #start(dataplane: Dataplane, path: string): () => Promise<void> {
    const { clock, random, health } = this.#ctx
    const { services } = this.#host
    const log = this.#log
    const target = new ServiceSync({ clock, log }, { dataplane, services })
    const reconciler = createReconciler({ clock, random, health, log }, target, {
      maxBackoffMs: MAX_BACKOFF_MS,
      code: 'NAMESPACE_SYNC_FAILED',
      subject: path,
    })
    const unsubscribe = target.subscribe(reconciler)
    const abort = new AbortController()
    const running = reconciler.run(abort.signal)
    return async () => {
      unsubscribe()
      abort.abort()
      await running
      await target.close()
      await dataplane.close()
    }
  }
}

/**
 * Lists containers' network namespaces. Each file in the directory contains the path of one
 * namespace; paths that no longer exist are skipped.
 */
export async function listIsolatedNamespaces(
  directory: string,
): Promise<readonly { readonly identity: string; readonly path: string }[]> {
  const named = []
  for (const name of await listFiles(directory)) {
    try {
      const path = (await readFile(join(directory, name), 'utf8')).trim()
      named.push({ identity: `${name} ${(await stat(path)).ino}`, path })
    } catch {
      // Skip this container. Either it has been removed, or the file that holds the path of its
      // network namespace is not fully written.
    }
  }
  return named
}

async function listFiles(directory: string): Promise<readonly string[]> {
  // The directory of namespace files does not exist until the first isolated container starts.
  const names = await readdir(directory).catch(fallBack([], 'ENOENT', 'EACCES'))
  return names.filter((name) => !name.startsWith('.'))
}
