/**
 * Commands for the cluster's credentials. `navstar cluster keys` creates, shows and rotates the cluster key,
 * and `navstar host identity` prints this node's id. Only a rotation needs the daemon.
 */

import { NavstarError } from '../../base/errors.ts'
import { parseSelectedOptions } from '../../config/config.ts'
import { GOSSIP_OPTIONS } from '../../config/gossip-options.ts'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../../gossip/config.ts'
import { createKeyFile, loadNodeId, readCurrentKeys, readKeyFile } from '../../gossip/gossip.ts'
import {
  CLIENT_FLAGS,
  type CliCommand,
  type CliFlag,
  type CliGroup,
  CONFIG_FLAGS,
  JSON_FLAG,
  loadSources,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { rotateKeyCommand } from './remove.ts'

const KEY_FLAGS: readonly CliFlag[] = [
  {
    name: 'file',
    placeholder: 'FILE',
    help: 'The key file',
    defaultText: 'this host’s gossip-key-file',
  },
  ...CLIENT_FLAGS,
]

const listKeysCommand: CliCommand = {
  name: 'cluster keys list',
  summary: 'List the ids of the current key and of the former ones',
  flags: KEY_FLAGS,
  run: listKeys,
}

export const keysGroup: CliGroup = {
  name: 'cluster keys',
  summary: 'Create, list or rotate the cluster key',
  defaultCommand: listKeysCommand,
  commands: [
    listKeysCommand,
    {
      name: 'cluster keys add',
      summary: 'Create a key file, for a cluster that is set up without navstar init',
      description: 'Copy the file to every node, with mode 600. An existing file is not changed.',
      flags: KEY_FLAGS,
      run: async (args) => {
        await createKeyFile(await findKeyFile(args))
        return listKeys(args)
      },
    },
    rotateKeyCommand,
  ],
}

/** @throws NavstarError `USAGE_INVALID` if neither `--file` nor the configuration names a key file */
async function findKeyFile(args: ParsedArgs): Promise<string> {
  const file = args.values['file'] ?? (await loadGossipOptions(args)).keyFile
  if (file !== undefined) return file
  const cause = '--file is missing, and this host has no gossip-key-file'
  const hint = 'See navstar cluster keys --help.'
  throw new NavstarError('USAGE_INVALID', { attempt: 'navstar cluster keys', cause, hint })
}

/**
 * Reads only the options of gossip. An operator runs these commands to obtain a key,
 * and the configuration as a whole may be invalid until then.
 */
async function loadGossipOptions(args: ParsedArgs): Promise<Partial<GossipOptions>> {
  return parseSelectedOptions<GossipOptions>(GOSSIP_OPTIONS, await loadSources(args))
}

async function listKeys(args: ParsedArgs): Promise<number> {
  const keyFile = await findKeyFile(args)
  const { keys } = args.values['file']
    ? await readKeyFile(keyFile)
    : await readCurrentKeys({ ...GOSSIP_DEFAULTS, ...(await loadGossipOptions(args)), keyFile })
  const [used, ...former] = keys.map(({ id }) => id)
  printView(args, { used, former }, () => [`${used}  in use`, ...former].join('\n'))
  return 0
}

export const identityCommand: CliCommand = {
  name: 'host identity',
  summary: 'Print this node’s id, creating its key if needed',
  flags: [
    JSON_FLAG,
    ...CONFIG_FLAGS.filter(({ name }) => ['state-directory', 'config'].includes(name)),
  ],
  run: printIdentity,
}

async function printIdentity(args: ParsedArgs): Promise<number> {
  const { stateDirectory } = await loadGossipOptions(args)
  const node = await loadNodeId(stateDirectory ?? GOSSIP_DEFAULTS.stateDirectory)
  printView(args, { node }, () => node)
  return 0
}
