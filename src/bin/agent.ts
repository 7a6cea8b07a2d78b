import { flushCompileCache } from 'node:module'
import { systemClock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import { openLog } from '../base/log.ts'
import { systemRandom } from '../base/random.ts'
import { Scope } from '../base/scope.ts'
import type { DaemonConfig } from '../config/config.ts'
import { startDaemon } from '../daemon/compose.ts'
import { CONFIG_FLAGS, type Command, type Given, hostConfigOf, interruption } from './command.ts'

/** `navstar agent`: the daemon. */
export const agentCommand: Command = {
  name: 'agent',
  summary: 'Run the daemon of this node',
  description: [
    'Reads tasks from Mesos, Docker and the services file, serves their VIPs and answers their',
    'names. Stopping it, or killing it, leaves the data path as it is; the next start adopts it.',
  ].join('\n'),
  flags: CONFIG_FLAGS,
  run,
}

async function run(given: Given): Promise<number> {
  const config = await hostConfigOf(given)
  const stopped = interruption()
  while (await runDaemon(config, stopped));
  return 0
}

/** @returns whether it is to start again */
async function runDaemon(config: DaemonConfig, stopped: Promise<string>): Promise<boolean> {
  const log = openLog(config.logLevel)
  const failed = Promise.withResolvers<never>()
  failed.promise.catch(() => undefined) // what fails while it starts is told once it has started
  const scope = new Scope((error) => {
    log.error('a part of the daemon failed', { error })
    failed.reject(error)
  })
  try {
    await startDaemon({ config, clock: systemClock, random: systemRandom, log, scope })
    flushCompileCache() // a daemon that is killed would leave nothing for the next one
    log.info('stopping', { signal: await Promise.race([stopped, failed.promise]) })
    return false
  } catch (error) {
    if (error instanceof NavstarError && error.code === 'NODE_IS_COPY') return true
    throw error
  } finally {
    await scope.close()
  }
}
