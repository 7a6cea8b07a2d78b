import { NavstarError } from '../base/error.ts'
import { readOptions } from '../config/config.ts'
import { GOSSIP_OPTIONS } from '../config/gossip-options.ts'
import { GOSSIP_DEFAULTS, type GossipOptions } from '../gossip/config.ts'
import { certify, nodeIdIn } from '../gossip/gossip.ts'
import { type NodeId, parseNodeId } from '../model/node-id.ts'
import { CONFIG_FLAGS, type Command, type Given, JSON_FLAG, print, sourcesOf } from './command.ts'

/** `navstar identity`: who this node is. */
export const identityCommand: Command = {
  name: 'identity',
  summary: 'Print this node’s id, creating its key if needed',
  description: 'The id is what a cluster’s CA certifies, see navstar certify.',
  flags: [
    JSON_FLAG,
    ...CONFIG_FLAGS.filter(({ name }) => ['state-directory', 'config'].includes(name)),
  ],
  run: printIdentity,
}

/** `navstar certify`: the CA of a cluster. */
export const certifyCommand: Command = {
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
      help: 'The CA’s private key, Ed25519 as PEM; made when it is not there',
    },
    { name: 'cluster-id', placeholder: 'NAME', help: 'The cluster' },
    { name: 'node', placeholder: 'ID', help: 'What navstar identity prints on the node' },
    JSON_FLAG,
  ],
  run: printCertificate,
}

async function printIdentity(given: Given): Promise<number> {
  // A node that is not certified yet may have an incomplete configuration.
  const { stateDirectory } = readOptions<GossipOptions>(GOSSIP_OPTIONS, await sourcesOf(given))
  const node = await nodeIdIn(stateDirectory ?? GOSSIP_DEFAULTS.stateDirectory)
  print(given, { node }, () => node)
  return 0
}

async function printCertificate(given: Given): Promise<number> {
  const { 'ca-key-file': caKeyFile, 'cluster-id': clusterId, node: text } = given.values
  const node: NodeId | undefined = text === undefined ? undefined : parseNodeId(text)
  if (caKeyFile === undefined || clusterId === undefined || node === undefined) {
    const cause = 'expected --ca-key-file, --cluster-id and --node with 32 hex digits'
    const hint = 'See navstar certify --help.'
    throw new NavstarError('CONFIG_INVALID', { attempt: 'navstar certify', cause, hint })
  }
  const certified = await certify({ caKeyFile, clusterId, node })
  print(given, certified, ({ ca, certificate }) =>
    [`gossip-ca           ${ca}`, `gossip-certificate  ${certificate}`].join('\n'),
  )
  return 0
}
