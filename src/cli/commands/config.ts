/**
 * `navstar config` validates the configuration, shows the effective options with their origin, or
 * prints the file's JSON schema. It does not contact the daemon.
 */
import { NavstarError } from '../../base/errors.ts'
import { silentLog } from '../../base/log.ts'
import { buildConfigSchema, composeConfig } from '../../config/config.ts'
import {
  DEFAULT_CONFIG_PATH,
  type EffectiveOptionValue,
  listEffectiveOptionValues,
} from '../../config/load.ts'
import {
  checkServicesFile,
  findDefaultSourceAddress,
  findLocalAgentUrl,
} from '../../discovery/discovery.ts'
import { assertUsableKeyFile, checkConfiguredCertificate } from '../../gossip/gossip.ts'
import {
  alignColumns,
  type CliCommand,
  CONFIG_FLAGS,
  JSON_FLAG,
  loadConfigSources,
  loadConfigSourcesWithNodeIp,
  type ParsedArgs,
  printTextOrJson,
} from '../command.ts'

export const configCommand: CliCommand = {
  name: 'config',
  summary: 'Check the configuration file, or show this host’s effective configuration',
  description: [
    'check   Lists all problems in the file, then in the services file; exits with 1 if there are any.',
    'show    Prints each effective option and its source.',
    'schema  Prints a JSON schema of the file, for editors.',
    '',
    `The file is ${DEFAULT_CONFIG_PATH} unless another is named.`,
  ].join('\n'),
  operands: ['show', 'check', 'check FILE', 'schema'],
  flags: [JSON_FLAG, ...CONFIG_FLAGS],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const [action, path = args.values['config']] = args.operands
  if (action === 'check')
    return check({ ...args, values: { ...args.values, config: path } }, path === undefined)
  if (action === 'show') printTextOrJson(args, await detectSettings(args), settingsText)
  else console.log(JSON.stringify(buildConfigSchema(), null, 2))
  return 0
}

/**
 * Validates the configuration exactly as the daemon does at startup, so both find the same errors.
 *
 * @param isOfThisHost false for a named file, whose key file may exist only on another host
 */
async function check(args: ParsedArgs, isOfThisHost: boolean): Promise<number> {
  try {
    const sources = await loadConfigSources(args)
    const { services, gossip } = composeConfig(sources)
    const { path } = sources.file ?? {}
    if (isOfThisHost && process.getuid?.() === 0) await assertUsableKeyFile(gossip.keyFile)
    const certificate = await checkConfiguredCertificate(gossip)
    if (certificate instanceof NavstarError) {
      console.log(`${certificate.message}\n${certificate.hint}`)
      return 1
    }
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

async function detectSettings(args: ParsedArgs): Promise<readonly EffectiveOptionValue[]> {
  const sources = await loadConfigSourcesWithNodeIp(args)
  const { nodeIp, mesos, gossip } = composeConfig(sources)
  const agentUrl =
    mesos.agentUrl === 'auto' ? await findLocalAgentUrl(mesos, silentLog) : mesos.agentUrl
  const usesSourceAddress = nodeIp === undefined && agentUrl === undefined
  const ip = usesSourceAddress ? await findDefaultSourceAddress(gossip.listen.address) : undefined
  return listEffectiveOptionValues(ip === undefined ? sources : { ...sources, host: { ip } })
}

function settingsText(settings: readonly EffectiveOptionValue[]): string {
  return alignColumns(settings.map(({ name, value, source }) => [name, value, source])).join('\n')
}
