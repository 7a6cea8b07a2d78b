/**
 * Ends the TCP connections on which a local program would otherwise wait forever (ADR 56). Suspicion only
 * steers new connections. Open ones end on evidence (`half-open.ts`), or after a long silence of one of
 * several backends (`silent-backends.ts`).
 */
import { readFileSync } from 'node:fs'
import { uptime } from 'node:os'
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { fallBack } from '../base/errors.ts'
import { isHostReachable, LATE_ANSWER_MS } from '../base/net.ts'
import { readBootId } from '../base/state-files.ts'
import type { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { formatTuple } from '../kernel/conntrack.ts'
import { openNamespace } from '../kernel/namespace.ts'
import { NETFILTER_UNSUPPORTED } from '../kernel/operation.ts'
import { abortConnections, listOpenConnections, type OpenConnection } from '../kernel/sockets.ts'
import { type Cidr, toHostPrefix } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import { isLoopback } from '../model/ip.ts'
import type { TunnelPeer } from '../model/network.ts'
import type { Member, NodeId, Rpc } from '../model/node.ts'
import { RECORD_KINDS } from '../model/record.ts'
import { formatEndpoint } from '../model/vip.ts'
import { AGES_SCHEMA, DepartureLog } from './departures.ts'
import { HalfOpenConnections, type HalfOpenInputs, type IdleConnection } from './half-open.ts'
import { type SilenceInputs, SilentBackends } from './silent-backends.ts'

export interface ReaperInputs<Peer, Container> {
  readonly gossip: Pick<HalfOpenInputs, 'records' | 'members'> & {
    readonly self: NodeId
    readonly rpc: Rpc
  }
  readonly l4lb: Pick<SilenceInputs, 'services' | 'backends' | 'dataplane'>
  /** Absent without an overlay. */
  readonly tunnels?:
    | {
        readonly peers: Table<NodeId, Peer>
        /** Returns a peer's subnets and VTEP addresses. */
        readonly prefixesOf: (peer: Peer) => readonly Cidr[]
      }
    | undefined
  /** The containers on this host's overlay bridges, by the name of their port. */
  readonly containers?: Table<string, Container> | undefined
  /** A cgroup2 directory. If it is set, only the network namespaces of its processes are searched. */
  readonly cgroup?: string | undefined
}

const RPC_TIMEOUT_MS = 6000

/** Runs until the scope closes, and returns the records that the daemon must publish. */
export function startReaper<
  Peer extends TunnelPeer,
  Container extends { readonly addresses: readonly Ip[] },
>(
  daemon: DaemonContext,
  { gossip, l4lb, tunnels, containers, cgroup }: ReaperInputs<Peer, Container>,
): { readonly records: readonly RecordSource[] } {
  const ctx = { ...daemon, log: daemon.log.child('reaper') }
  const { self, members, records, rpc } = gossip
  const departures = new DepartureLog(ctx.clock, { id: readBootId(), uptimeMs: readUptimeMs })
  if (containers) ctx.scope.defer(departures.follow(containers))
  rpc.define('departures', v.object({}), () => departures.ages())
  new SilentBackends(ctx, {
    ...l4lb,
    members,
    isReachable: (backend) => isHostReachable(backend, LATE_ANSWER_MS),
  })
  const halfOpen = new HalfOpenConnections(ctx, {
    records,
    members,
    prefixesOf: (node) => {
      if (node === self) return departures.ages().ended.map(([address]) => toHostPrefix(address))
      const [member, peer] = [
        members.snapshot.rows.get(node),
        tunnels?.peers.snapshot.rows.get(node),
      ]
      const host = member?.state === 'alive' ? [toHostPrefix(member.endpoint.address)] : []
      return [...host, ...((peer && tunnels?.prefixesOf(peer)) ?? [])]
    },
    ask: async (node) => {
      if (node === self) return departures.ages()
      // Gossip reports a node that does not answer.
      const answer = await rpc
        .call(node, { kind: 'departures' }, RPC_TIMEOUT_MS)
        .catch(() => undefined)
      const result = v.safeParse(AGES_SCHEMA, answer)
      return result.success ? result.output : undefined
    },
    listIdle: async (minIdleMs) => resolveVips(await listOpenConnections({ cgroup, minIdleMs })),
    abort: abortConnections,
  })
  const unsubscribe = tunnels?.peers.onChange(({ before, snapshot }) => {
    for (const [node, peer] of before) {
      if (snapshot.rows.has(node)) continue
      halfOpen.onTunnelLost(node, {
        prefixes: () =>
          isRemoved(peer, members.snapshot.rows, tunnels.peers.snapshot.rows)
            ? [toHostPrefix(peer.nodeIp), ...tunnels.prefixesOf(peer)]
            : [],
        affects: ({ source, peer: address }) =>
          address !== peer.nodeIp ||
          [...(containers?.snapshot.rows.values() ?? [])].some(({ addresses }) =>
            addresses.includes(source.address),
          ),
      })
    }
  })
  if (unsubscribe) ctx.scope.defer(unsubscribe)
  return { records: [{ kinds: [RECORD_KINDS.departures], records: departures.records }] }
}

/** A host that has lost its state returns under another node id, with the same containers. */
function isRemoved(
  { node, nodeIp }: TunnelPeer,
  members: ReadonlyMap<NodeId, Member>,
  peers: ReadonlyMap<NodeId, TunnelPeer>,
): boolean {
  const isPresent = ({ id, state, endpoint }: Member) =>
    state !== 'left' && (id === node || endpoint.address === nodeIp)
  return (
    ![...members.values()].some(isPresent) &&
    [...peers.values()].every((each) => each.nodeIp !== nodeIp)
  )
}

/** With nftables and IPVS, only conntrack knows the backend of a connection to a VIP. */
async function resolveVips(
  connections: readonly OpenConnection[],
): Promise<readonly IdleConnection[]> {
  const remote = connections.filter(({ destination }) => !isLoopback(destination.address))
  if (remote.length === 0) return []
  const destinations = new Map(
    remote.map(({ destination }) => [formatEndpoint(destination), destination]),
  )
  const filters = [...destinations.values()].map(
    (originalDestination) => ({ protocol: 'tcp', originalDestination }) as const,
  )
  const host = await openNamespace()
  const entries = await host.conntrack
    .entries(filters)
    .catch(fallBack([], ...NETFILTER_UNSUPPORTED))
    .finally(() => host.close())
  const backends = new Map(
    entries.map(({ original, reply }) => [formatTuple(original), reply.source.address]),
  )
  return remote.map((each) => ({
    ...each,
    peer: backends.get(formatTuple(each)) ?? each.destination.address,
  }))
}

/** Counts from the start of process 1, because a system container has the kernel's uptime. **Source:** proc_pid_stat(5) */
function readUptimeMs(): number {
  const fields = readFileSync('/proc/1/stat', 'utf8')
    .replace(/^.*\) /s, '')
    .split(' ')
  return 1000 * uptime() - 10 * Number(fields[19])
}
