/**
 * `navstar agent` runs the daemon until SIGINT or SIGTERM. SIGHUP stops all components and starts
 * them again in the same process with the new configuration; the kernel keeps forwarding meanwhile.
 * If a configuration is invalid, or the daemon fails with it, the last good configuration is used
 * instead. Under systemd, the command also reports readiness and feeds the watchdog.
 */
import { on } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { flushCompileCache } from 'node:module'
import { isDeepStrictEqual } from 'node:util'
import type { Components } from '../../api/components.ts'
import { systemClock } from '../../base/clock.ts'
import { ignoreError, NavstarError, toNavstarError } from '../../base/errors.ts'
import { createLog, type Log, type LogFormat, type LogLevel, openStderr } from '../../base/log.ts'
import { VERSION } from '../../base/paths.ts'
import { systemRandom } from '../../base/random.ts'
import { Scope } from '../../base/scope.ts'
import type { StateWriter } from '../../base/state-dir.ts'
import { openStateFile } from '../../base/state-files.ts'
import { readSharedOptions } from '../../config/cluster.ts'
import { composeConfig, type DaemonConfig } from '../../config/config.ts'
import {
  type ConfigFile,
  type ConfigSources,
  lastGoodConfigSchema,
  listOptions,
  type OptionValue,
} from '../../config/load.ts'
import { startDaemon } from '../../daemon/daemon.ts'
import { adjustHeapGrowth } from '../../daemon/heap-growth.ts'
import { readKeyFile } from '../../gossip/gossip.ts'
import { notifySystemd } from '../../kernel/systemd.ts'
import {
  addDetectedIp,
  awaitStopSignal,
  type CliCommand,
  CONFIG_FLAGS,
  combineSources,
  loadSources,
  type ParsedArgs,
} from '../command.ts'

/** A validated configuration, and the file from which it was built. */
interface Configuration {
  readonly config: DaemonConfig
  readonly settings: readonly OptionValue[]
  readonly sharedOptions: Readonly<Record<string, string>>
  readonly file: ConfigFile | undefined
}

/** Loads the newest configuration, and remembers the last good one as a fallback. */
class ConfigLoader {
  /**
   * The configuration error that made the daemon fall back to its last working configuration.
   * Undefined if the newest configuration is in use.
   */
  fallbackReason: NavstarError | undefined
  /**
   * The last configuration with which the daemon started successfully. It is kept only in memory,
   * as a fallback in case a reloaded configuration fails.
   */
  lastGood: Configuration | undefined
  /** The wall times at which the newest reload, and the newest finished reload, began. */
  readonly reloads: { begunMs?: number | undefined; finishedMs?: number | undefined } = {}
  readonly #args: ParsedArgs
  readonly #log: Log
  /**
   * The directory of the last working configuration. It is undefined unless the daemon runs under
   * systemd. When the daemon is started by hand, an invalid configuration should produce an error
   * and not a fallback.
   */
  readonly #directory = process.env['STATE_DIRECTORY']

  constructor(args: ParsedArgs, log: Log) {
    this.#args = args
    this.#log = log
  }

  /**
   * Reads the configuration file again.
   *
   * @throws NavstarError `CONFIG_INVALID`, `IP_DETECT_FAILED`, `KEYRING_INVALID`
   */
  async read(): Promise<Configuration> {
    const newest = await buildConfiguration(await loadSources(this.#args))
    // A reload stops the running components, so first rule out an error that would also keep the last
    // good configuration from starting again.
    const { keyFile } = newest.config.gossip
    if (this.lastGood !== undefined && keyFile !== undefined) await readKeyFile(keyFile)
    this.fallbackReason = undefined
    notifySystemd('STATUS=')
    return newest
  }

  /**
   * Saves a configuration with which the daemon started successfully, as a fallback for later
   * starts.
   */
  async saveLastGood(good: Configuration, state: StateWriter): Promise<void> {
    this.lastGood = good
    await this.#openFile(state)?.save({ file: good.file })
  }

  #openFile(state?: StateWriter) {
    const stateDirectory = this.#directory
    if (!stateDirectory) return undefined
    return openStateFile({ stateDirectory, state }, 'last-good-config.json', lastGoodConfigSchema)
  }

  /**
   * Returns the last working configuration, after a newer one has failed with `error`. Rethrows
   * `error` if no earlier configuration is available.
   */
  async fallBack(error: unknown, failed?: Configuration): Promise<Configuration> {
    const good = await this.findFallback(failed)
    if (good === undefined) throw error
    this.fallbackReason = toNavstarError(error, 'use the configuration')
    this.#log.error('the configuration does not work; the last good one is used', { error })
    notifySystemd(`STATUS=The last good configuration is used: ${this.fallbackReason.message}`)
    return good
  }

  /**
   * Returns the last configuration with which the daemon started successfully, from memory or else
   * from `last-good-config.json`. Returns undefined if there is none, or if it equals `current`.
   */
  async findFallback(current: Configuration | undefined): Promise<Configuration | undefined> {
    if (this.lastGood !== undefined) return this.lastGood === current ? undefined : this.lastGood
    try {
      const saved = this.#openFile()?.take()
      if (saved === undefined || (current && isDeepStrictEqual(saved.file, current.file)))
        return undefined
      return await buildConfiguration(combineSources(this.#args, saved.file))
    } catch (error) {
      this.#log.warn('failed to load the last good configuration', { error })
      return undefined
    }
  }
}

async function buildConfiguration(sources: ConfigSources): Promise<Configuration> {
  const all = await addDetectedIp(sources)
  return {
    file: sources.file,
    config: composeConfig(all),
    settings: listOptions(all),
    sharedOptions: readSharedOptions(all),
  }
}

export const agentCommand: CliCommand = {
  name: 'agent',
  summary: 'Run the daemon of this node',
  description: [
    'Reads this host’s tasks, serves their VIPs in the kernel and resolves their names.',
    'Stopping it, or killing it, leaves the data path as it is; the next start adopts it.',
    'SIGHUP reloads the configuration; if the new one does not work, the old one stays in use.',
  ].join('\n'),
  flags: CONFIG_FLAGS,
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const hangups = on(process, 'SIGHUP')
  // `ps` would show `MainThread`. Setting `process.title` would erase the command line too.
  await writeFile('/proc/self/comm', 'navstar').catch(
    ignoreError('EACCES', 'EROFS', 'EPERM', 'ENOENT'),
  )
  const loader = new ConfigLoader(
    args,
    openDaemonLog('warn', args.values['log-format'] === 'json' ? 'json' : 'auto'),
  )
  const read = () => loader.read().catch((error) => loader.fallBack(error))
  const awaitReload = async (): Promise<Configuration> => {
    await hangups.next()
    const begunMs = systemClock.wallMs()
    const next = await read()
    loader.reloads.begunMs = begunMs
    if (next !== loader.lastGood) return next
    loader.reloads.finishedMs = begunMs
    return awaitReload()
  }
  let next: StopReason = await read()
  const stopped = awaitStopSignal()
  let reloaded: Promise<Configuration> | undefined
  const awaitStop = () => {
    reloaded ??= awaitReload()
    return Promise.race([stopped, reloaded])
  }
  while (typeof next !== 'string') {
    const current: Configuration = next
    try {
      next = await runDaemon(current, loader, awaitStop)
      reloaded = undefined
    } catch (error) {
      // Fall back to an older configuration after a failure, unless the error is `NODE_CLONED`.
      // That error means that another host has this node's identity. The configuration is then not
      // at fault, so the daemon restarts with the same one.
      const isClone = error instanceof NavstarError && error.code === 'NODE_CLONED'
      if (!isClone) next = await loader.fallBack(error, current)
    }
  }
  return 0
}

/**
 * Why the daemon stops: the name of a signal such as `SIGTERM`, or a reloaded configuration with
 * which it must restart.
 */
type StopReason = string | Configuration

/**
 * Starts the daemon with the given configuration, and runs it until `awaitStop` resolves with a
 * stop signal or a reloaded configuration.
 */
async function runDaemon(
  current: Configuration,
  loader: ConfigLoader,
  awaitStop: () => Promise<StopReason>,
): Promise<StopReason> {
  const { config, settings, sharedOptions } = current
  const log = openDaemonLog(config.logLevel, config.logFormat)
  const failed = Promise.withResolvers<never>()
  failed.promise.catch(() => undefined) // A failure during startup is rethrown by the race below.
  const scope = new Scope((error) => {
    log.error('daemon component failed', { error })
    failed.reject(error)
  })
  try {
    log.info('starting', { version: VERSION })
    const ctx = { clock: systemClock, random: systemRandom, log, scope }
    const refusedConfig = () => loader.fallbackReason
    const lastReloadMs = () => loader.reloads.finishedMs
    const daemon = await startDaemon(ctx, config, {
      settings,
      sharedOptions,
      refusedConfig,
      lastReloadMs,
    })
    // A configuration counts as working only if its new DNS listen addresses can be bound. Wait for
    // that before saving it as the last working configuration.
    const before = ((await loader.findFallback(current)) ?? current).config.dns.listen
    if (config.dns.listen.some((address) => !before.includes(address)))
      await awaitDnsListeners(daemon, scope.signal)
    await loader.saveLastGood(current, daemon.state)
    loader.reloads.finishedMs = loader.reloads.begunMs
    notifySystemd('READY=1')
    const watchdogMs = Number(process.env['WATCHDOG_USEC']) / 1000
    if (watchdogMs > 0) scope.run((signal) => feedWatchdog(daemon, watchdogMs, signal))
    flushCompileCache() // Node.js writes the cache at exit, which a killed daemon never reaches.
    // This changes a V8 flag. The compile cache must be written first, because it records the flags.
    adjustHeapGrowth(scope)
    const reason = await Promise.race([awaitStop(), failed.promise])
    if (typeof reason === 'string') log.info('stopping', { signal: reason })
    else log.info('reloading the configuration')
    await daemon.gossip.announceStop()
    return reason
  } finally {
    await scope.close()
  }
}

function openDaemonLog(level: LogLevel, format: LogFormat): Log {
  return createLog(level, openStderr(format, process.env['JOURNAL_STREAM']))
}

/**
 * Sends keep-alives to the systemd watchdog. Before each one, it waits for the load balancer to
 * finish updating the kernel, so a hung load balancer makes systemd restart the daemon. A failed
 * update does not stop the keep-alives, because a restart would not fix it.
 */
async function feedWatchdog(
  { l4lb, clock }: Pick<Components, 'l4lb' | 'clock'>,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<void> {
  for (;;) {
    await clock.sleep(timeoutMs / 4, { signal })
    await l4lb.balancer.waitForRound()
    notifySystemd('WATCHDOG=1')
  }
}

const BIND_POLL_MS = 20

/**
 * Waits until `navstar-dns` has tried to bind all of its addresses.
 *
 * @throws NavstarError `DNS_SERVER_FAILED` if an address could not be bound
 */
async function awaitDnsListeners(
  { dns, clock }: Pick<Components, 'dns' | 'clock'>,
  signal: AbortSignal,
): Promise<void> {
  for (;;) {
    const { addresses } = await dns.inspect()
    const failed = addresses.find(({ state }) => state === 'failed')
    if (failed !== undefined) {
      const [attempt, hint] = [`listen on ${failed.address}`, 'Change dns-listen.']
      throw new NavstarError('DNS_SERVER_FAILED', { attempt, cause: failed.error, hint })
    }
    if (addresses.every(({ state }) => state !== 'starting')) return
    await clock.sleep(BIND_POLL_MS, { signal })
  }
}
