import { on } from 'node:events'
import { fstatSync } from 'node:fs'
import { flushCompileCache } from 'node:module'
import { systemClock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import { journalStream, type Log, type LogLevel, openLog } from '../base/log.ts'
import { VERSION } from '../base/program-files.ts'
import { systemRandom } from '../base/random.ts'
import { Scope } from '../base/scope.ts'
import { startDaemon } from '../daemon/compose.ts'
import { feedWatchdog, requireListeners } from '../daemon/readiness.ts'
import { notifySystemd } from '../kernel/systemd.ts'
import { CONFIG_FLAGS, type Command, type Given, interruption } from './command.ts'
import { type Configuration, Configurations } from './configurations.ts'

/** `navstar agent`: the daemon. */
export const agentCommand: Command = {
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

async function run(given: Given): Promise<number> {
  const hangups = on(process, 'SIGHUP')
  const configurations = new Configurations(given, logAt('warn'))
  const read = () => configurations.read().catch((error) => configurations.fallBack(error))
  const awaitReload = async (): Promise<Configuration> => {
    await hangups.next()
    const next = await read()
    return next === configurations.good ? awaitReload() : next
  }
  let next: Ending = await read()
  const stopped = interruption()
  let reloaded: Promise<Configuration> | undefined
  const awaitEnding = () => {
    reloaded ??= awaitReload()
    return Promise.race([stopped, reloaded])
  }
  while (typeof next !== 'string') {
    const tried: Configuration = next
    try {
      next = await runDaemon(tried, configurations, awaitEnding)
      reloaded = undefined
    } catch (error) {
      const isCopy = error instanceof NavstarError && error.code === 'NODE_IS_COPY'
      if (!isCopy) next = await configurations.fallBack(error, tried)
    }
  }
  return 0
}

/** What ends a run of the daemon: the name of a signal, or the next configuration. */
type Ending = string | Configuration

/** @param awaitEnding is called once the daemon has started */
async function runDaemon(
  tried: Configuration,
  configurations: Configurations,
  awaitEnding: () => Promise<Ending>,
): Promise<Ending> {
  const { config, settings } = tried
  const log = logAt(config.logLevel)
  const failed = Promise.withResolvers<never>()
  failed.promise.catch(() => undefined) // what fails while it starts is told once it has started
  const scope = new Scope((error) => {
    log.error('a part of the daemon failed', { error })
    failed.reject(error)
  })
  try {
    log.info('starting', { version: VERSION })
    const daemon = await startDaemon({
      ...{ config, settings, clock: systemClock, random: systemRandom, log, scope },
      refusedConfig: () => configurations.refusal,
    })
    const before = ((await configurations.goodOtherThan(tried)) ?? tried).config.dns.listen
    if (config.dns.listen.some((address) => !before.includes(address)))
      await requireListeners(daemon, scope)
    await configurations.keep(tried, daemon.state)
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
function logAt(logLevel: LogLevel): Log {
  const { dev, ino } = fstatSync(2)
  const isJournal = process.env['JOURNAL_STREAM'] === `${dev}:${ino}`
  return openLog(logLevel, isJournal ? journalStream() : undefined)
}
