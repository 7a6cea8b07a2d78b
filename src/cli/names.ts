/**
 * Resolves the arguments that name a node or a network, with the lists that the daemon returns.
 * The daemon itself resolves the names of services.
 */
import type { NetworksView } from '../api/routes/networks.ts'
import { NavstarError } from '../base/errors.ts'
import { suggestName } from '../base/suggest.ts'
import { resolveNodeName } from '../cluster/node-names.ts'
import type { NodeRow, NodesView } from '../model/cluster-view.ts'
import { callDaemonApi, type ParsedArgs } from './command.ts'

/** @throws NavstarError `GOSSIP_MEMBER_UNKNOWN` */
export async function fetchNode(
  args: ParsedArgs,
  name: string,
  preferred?: Parameters<typeof resolveNodeName>[2],
): Promise<NodeRow> {
  const { nodes } = await callDaemonApi<NodesView>(args, 'cluster/nodes')
  return resolveNodeName(nodes, name, preferred)
}

/**
 * Returns the name of the network that has `text` as its name, id or address range. Other text is
 * returned unchanged unless it is a typo, because the store may have a network that is not listed yet.
 *
 * @throws NavstarError `NETWORK_UNKNOWN`
 */
export async function fetchNetworkName(args: ParsedArgs, text: string): Promise<string> {
  const { networks } = await callDaemonApi<NetworksView>(args, 'networks')
  const hasRange = (range: string) => [range, range.replace(/\/\d+$/, '')].includes(text)
  const network =
    networks.find(({ name }) => name === text) ??
    networks.find(({ id, subnets }) => id === text || subnets.some(hasRange))
  const meant = suggestName(
    text,
    networks.map(({ name }) => name),
  )
  if (network !== undefined || meant === undefined) return network?.name ?? text
  const hint = `Did you mean ${meant}?`
  throw new NavstarError('NETWORK_UNKNOWN', { attempt: `find network '${text}'`, hint })
}
