/**
 * Ends the TCP connections on which a local program would otherwise wait forever (ADR 56). Suspicion only
 * steers new connections. Open ones end on evidence (`half-open.ts`), or after a long silence of one of
 * several backends (`silent-backends.ts`), whose host learns of it later (`resets.ts`).
 */
import { readFileSync } from 'node:fs'
import { uptime } from 'node:os'
import * as v from 'valibot'
import type { DaemonContext } from '../base/context.ts'
import { isHostReachable, LATE_ANSWER_MS } from '../base/net.ts'
import { readBootId } from '../base/state-files.ts'
import type { Table } from '../base/table.ts'
import type { RecordSource } from '../cluster/record-source.ts'
import { abortConnections, listOpenConnections } from '../kernel/sockets.ts'
import { type Cidr, toHostPrefix } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import type { TunnelPeer } from '../model/network.ts'
import type { Member, NodeId, Rpc } from '../model/node.ts'
import { RECORD_KINDS } from '../model/record.ts'
import { resolveNat } from './connections.ts'
import { AGES_SCHEMA, DepartureLog } from './departures.ts'
import { HalfOpenConnections, type HalfOpenInputs } from './half-open.ts'
import { ResetRelay } from './resets.ts'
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
  /** Lists the addresses at which other hosts reach this host's backends. */
  readonly listHostPorts: () => Parameters<typeof resolveNat>[1]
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
  { gossip, l4lb, tunnels, containers, cgroup, listHostPorts }: ReaperInputs<Peer, Container>,
): { readonly records: readonly RecordSource[] } {
  const ctx = { ...daemon, log: daemon.log.child('reaper') }
  const { self, members, records, rpc } = gossip
  const departures = new DepartureLog(ctx.clock, { id: readBootId(), uptimeMs: readUptimeMs })
  if (containers) ctx.scope.defer(departures.follow(containers))
  rpc.define('departures', v.object({}), () => departures.ages())
  const prefixesOf = (node: NodeId): readonly Cidr[] => {
    const [member, peer] = [members.snapshot.rows.get(node), tunnels?.peers.snapshot.rows.get(node)]
    const host = member && member.state !== 'left' ? [toHostPrefix(member.endpoint.address)] : []
    return [...host, ...((peer && tunnels?.prefixesOf(peer)) ?? [])]
  }
  const listIdle = async (minIdleMs: number) =>
    resolveNat(await listOpenConnections({ cgroup, minIdleMs }), listHostPorts())
  const sockets = { members, prefixesOf, listIdle, abort: abortConnections }
  const resets = new ResetRelay(ctx, { ...sockets, rpc })
  new SilentBackends(ctx, {
    ...l4lb,
    members,
    isReachable: (backend) => isHostReachable(backend, LATE_ANSWER_MS),
    relayResets: (peer, terminate) => resets.relay(peer, terminate),
  })
  const halfOpen = new HalfOpenConnections(ctx, {
    ...sockets,
    records,
    prefixesOf: (node) =>
      node === self
        ? departures.ages().ended.map(([address]) => toHostPrefix(address))
        : prefixesOf(node),
    ask: async (node) => {
      if (node === self) return departures.ages()
      // Gossip reports a node that does not answer.
      const answer = await rpc
        .call(node, { kind: 'departures' }, RPC_TIMEOUT_MS)
        .catch(() => undefined)
      const result = v.safeParse(AGES_SCHEMA, answer)
      return result.success ? result.output : undefined
    },
  })
  const unsubscribe = tunnels?.peers.onChange(({ before, snapshot }) => {
    for (const [node, peer] of before) {
      if (snapshot.rows.has(node)) continue
      halfOpen.onTunnelLost(node, {
        prefixes: () =>
          isRemoved(peer, members.snapshot.rows, tunnels.peers.snapshot.rows)
            ? [toHostPrefix(peer.nodeIp), ...tunnels.prefixesOf(peer)]
            : [],
        affects: ({ source, inbound }) =>
          inbound.source.address !== peer.nodeIp ||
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

/** Counts from the start of process 1, because a system container has the kernel's uptime. **Source:** proc_pid_stat(5) */
function readUptimeMs(): number {
  const fields = readFileSync('/proc/1/stat', 'utf8')
    .replace(/^.*\) /s, '')
    .split(' ')
  return 1000 * uptime() - 10 * Number(fields[19])
}
