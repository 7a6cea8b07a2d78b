import { on } from 'node:events'
import { fstatSync } from 'node:fs'
import { flushCompileCache } from 'node:module'
import { systemClock } from '../base/clock.ts'
import { messageOf, NavstarError } from '../base/error.ts'
import { journalStream, type Log, openLog } from '../base/log.ts'
import { VERSION } from '../base/program-files.ts'
import { systemRandom } from '../base/random.ts'
import { Scope } from '../base/scope.ts'
import type { DaemonConfig } from '../config/config.ts'
import { startDaemon } from '../daemon/compose.ts'
import { feedWatchdog } from '../daemon/readiness.ts'
import { notifySystemd } from '../kernel/systemd.ts'
import { CONFIG_FLAGS, type Command, type Given, hostConfigOf, interruption } from './command.ts'

/** `navstar agent`: the daemon. */
export const agentCommand: Command = {
  name: 'agent',
  summary: 'Run the daemon of this node',
  description: [
    'Reads the tasks of this host, serves their VIPs in the kernel and answers their names.',
    'Stopping it, or killing it, leaves the data path as it is; the next start adopts it.',
    'SIGHUP reloads the configuration; if the new one does not work, the old one stays in use.',
  ].join('\n'),
  flags: CONFIG_FLAGS,
  run,
}

async function run(given: Given): Promise<number> {
  const hangups = on(process, 'SIGHUP')
  let config = await hostConfigOf(given)
  /** The last one that the daemon started with. */
  let proven = config
  const stopped = interruption()
  const refuse = (error: unknown) => {
    logOf(proven).error('the new configuration is not used', { error })
    notifySystemd(`STATUS=The new configuration is not used: ${messageOf(error)}`)
  }
  const nextConfig = async (): Promise<DaemonConfig> => {
    await hangups.next()
    return (await hostConfigOf(given).catch(refuse)) ?? nextConfig()
  }
  let reloaded = nextConfig()
  for (;;) {
    try {
      const next = await runDaemon(config, () => {
        proven = config
        return Promise.race([stopped, reloaded])
      })
      if (typeof next === 'string') return 0
      notifySystemd('STATUS=')
      config = next
      reloaded = nextConfig()
    } catch (error) {
      if (error instanceof NavstarError && error.code === 'NODE_IS_COPY') continue
      if (config === proven) throw error
      refuse(error)
      config = proven
    }
  }
}

/** What ends a run of the daemon: the name of a signal, or the next configuration. */
type Ending = string | DaemonConfig

/** @param awaitEnding is called once the daemon has started */
async function runDaemon(
  config: DaemonConfig,
  awaitEnding: () => Promise<Ending>,
): Promise<Ending> {
  const log = logOf(config)
  const failed = Promise.withResolvers<never>()
  failed.promise.catch(() => undefined) // what fails while it starts is told once it has started
  const scope = new Scope((error) => {
    log.error('a part of the daemon failed', { error })
    failed.reject(error)
  })
  try {
    log.info('starting', { version: VERSION })
    const daemon = await startDaemon({
      config,
      clock: systemClock,
      random: systemRandom,
      log,
      scope,
    })
    notifySystemd('READY=1')
    const watchdogMs = Number(process.env['WATCHDOG_USEC']) / 1000
    if (watchdogMs > 0) scope.run((signal) => feedWatchdog(daemon, watchdogMs, signal))
    flushCompileCache() // a daemon that is killed would leave nothing for the next one
    const ending = await Promise.race([awaitEnding(), failed.promise])
    if (typeof ending === 'string') log.info('stopping', { signal: ending })
    else log.info('reloading the configuration')
    return ending
  } finally {
    await scope.close()
  }
}

/** **Source:** systemd.exec(5), `JOURNAL_STREAM` */
function logOf({ logLevel }: DaemonConfig): Log {
  const { dev, ino } = fstatSync(2)
  const isJournal = process.env['JOURNAL_STREAM'] === `${dev}:${ino}`
  return openLog(logLevel, isJournal ? journalStream() : undefined)
}
