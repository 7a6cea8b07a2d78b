/**
 * Commands for the cluster's credentials. `navstar cluster keys` creates, shows and rotates the cluster key,
 * `navstar host identity` prints this node's id, and `navstar cluster certify` signs a node id with the
 * cluster's CA key. Only a rotation needs the daemon.
 */

import { NavstarError } from '../../base/errors.ts'
import { parseSelectedOptions } from '../../config/config.ts'
import { GOSSIP_OPTIONS } from '../../config/gossip-options.ts'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../../gossip/config.ts'
import {
  createKeyFile,
  issueNodeCertificate,
  loadNodeId,
  readCurrentKeys,
  readKeyFile,
} from '../../gossip/gossip.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'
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
 * Reads only the options of gossip. An operator runs these commands to obtain a key or a certificate,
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
  description: 'The cluster’s CA certifies this id; see navstar cluster certify.',
  flags: [
    JSON_FLAG,
    ...CONFIG_FLAGS.filter(({ name }) => ['state-directory', 'config'].includes(name)),
  ],
  run: printIdentity,
}

export const certifyCommand: CliCommand = {
  name: 'cluster certify',
  summary: 'Certify a node so that it can join a cluster with a CA',
  description: [
    'Run it on the machine with the CA’s private key, which need not be a node. Prints the values for',
    'the node’s --gossip-ca and --gossip-certificate options.',
  ].join('\n'),
  flags: [
    {
      name: 'ca-key-file',
      placeholder: 'FILE',
      help: 'The CA’s Ed25519 private key (PEM); a missing file is created, with a warning',
    },
    { name: 'cluster-id', placeholder: 'NAME', help: 'The name of the cluster' },
    { name: 'node', placeholder: 'ID', help: 'The node’s id, as printed by navstar host identity' },
    JSON_FLAG,
  ],
  run: printCertificate,
}

async function printIdentity(args: ParsedArgs): Promise<number> {
  const { stateDirectory } = await loadGossipOptions(args)
  const node = await loadNodeId(stateDirectory ?? GOSSIP_DEFAULTS.stateDirectory)
  printView(args, { node }, () => node)
  return 0
}

async function printCertificate(args: ParsedArgs): Promise<number> {
  const { 'ca-key-file': caKeyFile, 'cluster-id': clusterId, node: text } = args.values
  const node: NodeId | undefined = text === undefined ? undefined : parseNodeId(text)
  if (caKeyFile === undefined || clusterId === undefined || node === undefined) {
    const cause = 'expected --ca-key-file, --cluster-id and --node with 32 hex digits'
    const hint = 'See navstar cluster certify --help.'
    throw new NavstarError('USAGE_INVALID', { attempt: 'navstar cluster certify', cause, hint })
  }
  const certified = await issueNodeCertificate({ caKeyFile, clusterId, node })
  if (certified.isNewCa) {
    console.error(`WARNING: ${caKeyFile} did not exist, so a NEW CA was created in it.`)
    console.error(
      'Nodes that use another CA reject this certificate. If the path is a mistake, delete the file.',
    )
  }
  printView(args, certified, ({ ca, certificate }) =>
    [`gossip-ca           ${ca}`, `gossip-certificate  ${certificate}`].join('\n'),
  )
  return 0
}
