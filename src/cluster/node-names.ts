/**
 * Resolves the name of a node, for every argument that takes one. It accepts each form that any
 * output prints: the id, a prefix of the id, the address with or without a port, and the hostname.
 */

import { NavstarError } from '../base/errors.ts'
import { suggestName } from '../base/suggest.ts'
import { formatList } from '../base/text.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import type { MemberState } from '../model/node.ts'

export interface NamedNode {
  readonly id: string
  /** The node's IP address. */
  readonly host: string
  readonly hostname?: string | undefined
  readonly state: MemberState
}

/**
 * A reinstalled host has a new id, and its predecessor stays in the member list under the same
 * address and hostname. These ranks choose between the two; the lowest wins.
 */
const RANKS = {
  live: { alive: 0, unmanaged: 1, suspect: 1, dead: 2, left: 3 },
  lost: { dead: 0, suspect: 0, unmanaged: 0, alive: 1, left: 2 },
} as const satisfies Record<string, Record<MemberState, number>>

/** Returns the first eight digits of a node id, as all tables print it. */
export function shortenNodeId(id: string): string {
  return id.slice(0, 8)
}

/**
 * Finds the node that `name` denotes. An exact name takes precedence over the first label of a
 * hostname, and that over a prefix of an id.
 *
 * @param preferred which node to choose if a live and a lost one have this address or hostname
 * @throws NavstarError `GOSSIP_MEMBER_UNKNOWN` if no node matches, or several equally well
 */
export function resolveNodeName<Node extends NamedNode>(
  nodes: readonly Node[],
  name: string,
  preferred: keyof typeof RANKS = 'live',
): Node {
  const text = name.toLowerCase()
  const address = parseEndpoint(text, 0)?.address
  const ranks = RANKS[preferred]
  const best = (found: readonly Node[]) => {
    const rank = found.reduce((least, { state }) => Math.min(least, ranks[state]), Infinity)
    return found.filter(({ state }) => ranks[state] === rank)
  }
  const [found = []] = [
    best(
      nodes.filter(
        ({ id, host, hostname }) =>
          id === text || host === address || hostname?.toLowerCase() === text,
      ),
    ),
    best(nodes.filter(({ hostname }) => hostname?.toLowerCase().split('.')[0] === text)),
    nodes.filter(({ id }) => text.length >= MIN_PREFIX_LENGTH && id.startsWith(text)),
  ].filter((each) => each.length > 0)
  const [node, other] = found
  if (node !== undefined && other === undefined) return node
  const shown = name.slice(0, 120)
  const attempt = `find node '${shown}'`
  if (node !== undefined) {
    const names = found.map(({ id, host }) => `${shortenNodeId(id)} at ${host}`)
    const message = `'${shown}' may mean ${formatList(names)}`
    const hint = 'Give the id of the node. See navstar nodes list.'
    throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', { attempt, message, hint })
  }
  // A similar address is another host's, not a typo.
  const known = nodes.flatMap(({ id, hostname = '' }) => [hostname, shortenNodeId(id)])
  const meant = address === undefined ? suggestName(text, known) : undefined
  throw new NavstarError('GOSSIP_MEMBER_UNKNOWN', {
    attempt,
    ...(meant !== undefined && { hint: `Did you mean ${meant}?` }),
  })
}

/** A shorter prefix, such as `db`, is more likely a mistake than an id, and could select a node by chance. */
const MIN_PREFIX_LENGTH = 4
