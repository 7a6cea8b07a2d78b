/** Which configuration the daemon runs with: the newest, unless that does not work. */
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { type NavstarError, toNavstarError } from '../base/error.ts'
import type { Log } from '../base/log.ts'
import { readOptionalFile } from '../base/optional-file.ts'
import { replaceFile } from '../base/replace-file.ts'
import type { StateWriter } from '../base/state-writer.ts'
import { composeConfig, type DaemonConfig } from '../config/config.ts'
import type { ConfigFile } from '../config/file.ts'
import { type ConfigSources, type ShownSetting, showSettings } from '../config/settings.ts'
import { notifySystemd } from '../kernel/systemd.ts'
import { type Given, sourcesOf, sourcesWith, withHostAddress } from './command.ts'

/** A configuration, and the file that it was made of. */
export interface Configuration {
  readonly config: DaemonConfig
  readonly settings: readonly ShownSetting[]
  readonly file: ConfigFile | undefined
}

const KEPT_NAME = 'last-good-config.json'
const KEPT_VERSION = 1

/** See the top of this file. */
export class Configurations {
  /** Why the newest is not in use. */
  refusal: NavstarError | undefined
  /** The last one that this process started with. */
  good: Configuration | undefined
  readonly #given: Given
  readonly #log: Log
  /** Only a service keeps it for the next start: at a terminal, a mistake is to end the command. */
  readonly #keptPath: string | undefined

  constructor(given: Given, log: Log) {
    const directory = process.env['STATE_DIRECTORY']
    this.#given = given
    this.#log = log
    this.#keptPath = directory && join(directory, KEPT_NAME)
  }

  /** Reads the newest. @throws NavstarError `CONFIG_INVALID`, `IP_DETECT_FAILED` */
  async read(): Promise<Configuration> {
    const newest = await configurationOf(await sourcesOf(this.#given))
    this.refusal = undefined
    notifySystemd('STATUS=')
    return newest
  }

  /** The daemon has started with this one. */
  async keep(good: Configuration, state: StateWriter): Promise<void> {
    this.good = good
    const path = this.#keptPath
    const text = JSON.stringify({ version: KEPT_VERSION, file: good.file })
    if (path) await state.write(KEPT_NAME, () => replaceFile(path, text))
  }

  /** The last good one, in place of one that failed. @throws the error, if there is no other */
  async fallBack(error: unknown, failed?: Configuration): Promise<Configuration> {
    const good = await this.goodOtherThan(failed)
    if (good === undefined) throw error
    this.refusal = toNavstarError(error, 'use the configuration')
    this.#log.error('the configuration does not work; the last good one is used', { error })
    notifySystemd(`STATUS=The last good configuration is used: ${this.refusal.message}`)
    return good
  }

  /** The last good one, also of an earlier process; undefined when there is none, or it is the one that is tried. */
  async goodOtherThan(tried: Configuration | undefined): Promise<Configuration | undefined> {
    if (this.good !== undefined) return this.good === tried ? undefined : this.good
    if (!this.#keptPath) return undefined
    try {
      const { version, file } = JSON.parse((await readOptionalFile(this.#keptPath)) ?? '{}')
      if (version !== KEPT_VERSION || (tried && isDeepStrictEqual(file, tried.file)))
        return undefined
      return await configurationOf(sourcesWith(this.#given, file))
    } catch (error) {
      this.#log.warn('the last good configuration cannot be used', { error })
      return undefined
    }
  }
}

async function configurationOf(sources: ConfigSources): Promise<Configuration> {
  const all = await withHostAddress(sources)
  return { file: sources.file, config: composeConfig(all), settings: showSettings(all) }
}
