/** The configuration for commands that must work on a broken host. */
import { NavstarError } from '../base/error.ts'
import { composeValidOptions, type DaemonConfig } from '../config/config.ts'
import type { ConfigSources } from '../config/settings.ts'
import { type Given, sourcesOf } from './command.ts'

/** The valid options, and defaults for the rest. */
export interface UsableConfig {
  readonly config: DaemonConfig
  readonly sources: ConfigSources
  /** A line each, e.g. `/etc/navstar/config.yaml:3: unknown key 'plain'`. */
  readonly problems: readonly string[]
}

/** Reads what can be read, and prints a warning for the rest. */
export async function usableConfigOf(given: Given): Promise<UsableConfig> {
  const problems: string[] = []
  const sources = await sourcesOf(given).catch((error: unknown): ConfigSources => {
    if (!(error instanceof NavstarError)) throw error
    problems.push(...String(error.cause).split('\n'))
    return { environment: process.env, flags: given.values }
  })
  const config = composeValidOptions(sources, problems)
  for (const problem of problems) console.error(`warning: ${problem}; using defaults`)
  return { config, sources, problems }
}
