/**
 * Commands for the cluster's credentials. `navstar keys` edits the shared gossip keyring, `navstar
 * identity` prints this node's id, and `navstar certify` signs a node id with the cluster's CA key.
 * All three work on local files and need no daemon.
 */
import { NavstarError } from '../../base/errors.ts'
import { parseSelectedOptions } from '../../config/config.ts'
import { GOSSIP_OPTIONS } from '../../config/gossip-options.ts'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../../gossip/config.ts'
import {
  applyKeyRotationStep,
  type ClusterKeyIds,
  issueNodeCertificate,
  type KeyRotationStep,
  loadNodeId,
  readKeyIds,
  revocationListPathOf,
  revokeNode,
} from '../../gossip/gossip.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  JSON_FLAG,
  loadConfigSources,
  type ParsedArgs,
  printTextOrJson,
} from '../command.ts'

export const clusterKeysCommand: CliCommand = {
  name: 'keys',
  summary: 'Create or edit a cluster’s key file',
  description: [
    'The file is the same on every node. By default, lists the keys by id. To rotate keys without',
    'packet loss, add a key, use it, then remove the old one, and copy the file to every node after',
    'each step. Running daemons reload the file within seconds.',
  ].join('\n'),
  flags: [
    { name: 'file', placeholder: 'FILE', help: 'The key file (--gossip-key-file of the agent)' },
    { name: 'add', help: 'Add a new key, creating the file if needed' },
    { name: 'use', placeholder: 'ID', help: 'Encrypt with this key from now on' },
    { name: 'remove', placeholder: 'ID', help: 'Remove a key' },
    {
      name: 'revoke',
      placeholder: 'NODE',
      help: 'Revoke the certificate of a node id; copy FILE.revoked to every node',
    },
    JSON_FLAG,
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const { file, use, remove, revoke } = args.values
  const changes: KeyRotationStep[] = [
    ...(args.switches.has('add') ? [{ kind: 'add' } as const] : []),
    ...(use === undefined ? [] : [{ kind: 'use', id: use } as const]),
    ...(remove === undefined ? [] : [{ kind: 'remove', id: remove } as const]),
  ]
  const [change] = changes
  if (file === undefined || changes.length > (revoke === undefined ? 1 : 0)) {
    const cause = file === undefined ? '--file is missing' : 'one change at a time'
    const hint = 'See navstar keys --help.'
    throw new NavstarError('USAGE_INVALID', { attempt: 'navstar keys', cause, hint })
  }
  if (revoke !== undefined) return runRevoke(args, file, revoke)
  const ids =
    change === undefined ? await readKeyIds(file) : await applyKeyRotationStep(file, change)
  printTextOrJson(args, ids, idsText)
  return 0
}

async function runRevoke(args: ParsedArgs, keyFile: string, text: string): Promise<number> {
  const node = parseNodeId(text)
  if (node === undefined) {
    const cause = '--revoke needs a full node id of 32 hex digits'
    const hint = 'Run navstar nodes --json to list the full ids.'
    throw new NavstarError('USAGE_INVALID', { attempt: 'navstar keys', cause, hint })
  }
  // Reading the keys rejects a mistyped path, whose revocation list no daemon would read.
  await readKeyIds(keyFile)
  await revokeNode(keyFile, node)
  const file = revocationListPathOf(keyFile)
  printTextOrJson(args, { node, file }, () => `revoked ${node}; copy ${file} to every node`)
  return 0
}

function idsText({ used, all }: ClusterKeyIds): string {
  return all.map((id) => (id === used ? `${id}  in use` : id)).join('\n')
}

export const nodeIdentityCommand: CliCommand = {
  name: 'identity',
  summary: 'Print this node’s id, creating its key if needed',
  description: 'The cluster’s CA certifies this id; see navstar certify.',
  flags: [
    JSON_FLAG,
    ...CONFIG_FLAGS.filter(({ name }) => ['state-directory', 'config'].includes(name)),
  ],
  run: printIdentity,
}

export const certifyNodeCommand: CliCommand = {
  name: 'certify',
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
    { name: 'node', placeholder: 'ID', help: 'The node’s id, as printed by navstar identity' },
    JSON_FLAG,
  ],
  run: printCertificate,
}

async function printIdentity(args: ParsedArgs): Promise<number> {
  // Only the state directory is needed, so the configuration is not validated as a whole. An
  // operator runs this command to obtain a node certificate, and the configuration may be
  // incomplete until then.
  const { stateDirectory } = parseSelectedOptions<GossipOptions>(
    GOSSIP_OPTIONS,
    await loadConfigSources(args),
  )
  const node = await loadNodeId(stateDirectory ?? GOSSIP_DEFAULTS.stateDirectory)
  printTextOrJson(args, { node }, () => node)
  return 0
}

async function printCertificate(args: ParsedArgs): Promise<number> {
  const { 'ca-key-file': caKeyFile, 'cluster-id': clusterId, node: text } = args.values
  const node: NodeId | undefined = text === undefined ? undefined : parseNodeId(text)
  if (caKeyFile === undefined || clusterId === undefined || node === undefined) {
    const cause = 'expected --ca-key-file, --cluster-id and --node with 32 hex digits'
    const hint = 'See navstar certify --help.'
    throw new NavstarError('USAGE_INVALID', { attempt: 'navstar certify', cause, hint })
  }
  const certified = await issueNodeCertificate({ caKeyFile, clusterId, node })
  if (certified.isNewCa) {
    console.error(`WARNING: ${caKeyFile} did not exist, so a NEW CA was created in it.`)
    console.error(
      'Nodes that use another CA reject this certificate. If the path is a mistake, delete the file.',
    )
  }
  printTextOrJson(args, certified, ({ ca, certificate }) =>
    [`gossip-ca           ${ca}`, `gossip-certificate  ${certificate}`].join('\n'),
  )
  return 0
}
