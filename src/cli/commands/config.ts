/**
 * `navstar config` validates the configuration, shows the effective options with their origin, or
 * prints the file's JSON schema. Only `config reload` contacts the daemon.
 */

import { NavstarError } from '../../base/errors.ts'
import { silentLog } from '../../base/log.ts'
import { suggestSpelling } from '../../base/suggest.ts'
import { buildConfigSchema, composeConfig } from '../../config/config.ts'
import { DEFAULT_CONFIG_PATH, listOptions, type OptionValue } from '../../config/load.ts'
import { ALL_OPTIONS } from '../../config/options.ts'
import { checkServicesFile, findAgentUrl, findSourceAddress } from '../../discovery/discovery.ts'
import { readKeyFile } from '../../gossip/gossip.ts'
import {
  alignColumns,
  type CliFlag,
  type CliGroup,
  CONFIG_FLAGS,
  JSON_FLAG,
  loadNodeSources,
  loadSources,
  type ParsedArgs,
  printView,
} from '../command.ts'

const FLAGS = [JSON_FLAG, ...CONFIG_FLAGS]

export const configGroup: CliGroup = {
  name: 'config',
  summary: 'Show or check this host’s configuration',
  commands: [
    {
      name: 'config list',
      summary: 'List the effective options, each with its source',
      flags: FLAGS,
      run: show,
    },
    {
      name: 'config show',
      summary: 'Show an option’s value, source and meaning',
      description:
        'OPTION is its name in the file, its flag without the dashes, or its environment variable.',
      operands: ['OPTION', ''],
      flags: FLAGS,
      run: show,
    },
    {
      name: 'config check',
      summary: 'List all problems in the configuration file and the services file',
      description: `Exits with 1 if there are any. FILE is ${DEFAULT_CONFIG_PATH} unless another is named.`,
      operands: ['', 'FILE'],
      flags: FLAGS,
      run: (args) => {
        const [path = args.values['config']] = args.operands
        return check({ ...args, values: { ...args.values, config: path } }, path === undefined)
      },
    },
    {
      name: 'config reload',
      summary: 'Make the daemon read its configuration again, and wait for the result',
      description: 'Exits with 1 if the daemon keeps its last good configuration instead.',
      flags: CONFIG_FLAGS,
      run: async (args) => (await import('../reload.ts')).reloadDaemon(args),
    },
    {
      name: 'config schema',
      summary: 'Print a JSON schema of the file, for editors',
      flags: [],
      run: async () => {
        console.log(JSON.stringify(buildConfigSchema(), null, 2))
        return 0
      },
    },
  ],
}

async function show(args: ParsedArgs): Promise<number> {
  const [text] = args.operands
  const option = text === undefined ? undefined : findOption(text)
  const all = await detectSettings(args)
  if (option === undefined) printView(args, all, settingsText)
  else {
    const { name, help } = option
    const setting = all.find((each) => each.name === name) ?? { name, value: '', source: 'not set' }
    printView(args, setting, () => `${settingsText([setting])}\n${help}`)
  }
  return 0
}

/** @throws NavstarError `USAGE_INVALID` */
function findOption(text: string): CliFlag {
  const key = text
    .toLowerCase()
    .replaceAll('_', '-')
    .replace(/^navstar-/, '')
  const option = ALL_OPTIONS.find(({ name }) => name === key)
  if (option !== undefined) return option
  const names = ALL_OPTIONS.map(({ name }) => name)
  throw new NavstarError('USAGE_INVALID', {
    attempt: 'navstar config show',
    cause: `there is no option '${text}'${suggestSpelling(key, names)}`,
    hint: 'See navstar config list.',
  })
}

/**
 * Validates the configuration exactly as the daemon does at startup, so both find the same errors.
 *
 * @param isOfThisHost false for a named file, whose key file may exist only on another host
 */
async function check(args: ParsedArgs, isOfThisHost: boolean): Promise<number> {
  try {
    const sources = await loadSources(args)
    const { services, gossip } = composeConfig(sources)
    const { path } = sources.file ?? {}
    if (isOfThisHost && process.getuid?.() === 0 && gossip.keyFile)
      await readKeyFile(gossip.keyFile)
    console.log(path ? `${path}: fine` : `There is no ${DEFAULT_CONFIG_PATH}: defaults apply.`)
    const problems = services === undefined ? undefined : await checkServicesFile(services)
    if (problems !== undefined) console.log(problems.join('\n') || `${services}: fine`)
    return problems?.length ? 1 : 0
  } catch (error) {
    console.log(describeProblem(error))
    return 1
  }
}

/** Returns the text for an error in the configuration or the key file, and rethrows any other error. */
function describeProblem(error: unknown): string {
  if (error instanceof NavstarError && error.code === 'KEYRING_INVALID') return error.message
  if (error instanceof NavstarError && error.code === 'CONFIG_INVALID') return String(error.cause)
  throw error
}

async function detectSettings(args: ParsedArgs): Promise<readonly OptionValue[]> {
  const sources = await loadNodeSources(args)
  const { nodeIp, mesos, gossip } = composeConfig(sources)
  const agentUrl = mesos.agentUrl === 'auto' ? await findAgentUrl(mesos, silentLog) : mesos.agentUrl
  const usesSourceAddress = nodeIp === undefined && agentUrl === undefined
  const ip = usesSourceAddress ? await findSourceAddress(gossip) : undefined
  return listOptions(ip === undefined ? sources : { ...sources, host: { ip } })
}

function settingsText(settings: readonly OptionValue[]): string {
  return alignColumns(settings.map(({ name, value, source }) => [name, value, source])).join('\n')
}
