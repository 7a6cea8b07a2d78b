/** Host probers of several nodes that share their records at once, on a fake network. */
import { silentLog } from '../../../src/base/log.ts'
import type { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import { HostProber } from '../../../src/gossip/host-probes/host-prober.ts'
import type { ProbedBackend } from '../../../src/gossip/host-probes/host-watch.ts'
import type { BackendProbeResult, ProbeTransport } from '../../../src/gossip/host-probes/probe.ts'
import { formatTransportEndpoint } from '../../../src/model/endpoint.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import { type ClusterRecord, type GossipRecordId, toRecordId } from '../../../src/model/record.ts'
import type { TaskKey } from '../../../src/model/task.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testScope } from '../../context.ts'
import { ip, nodeId, port } from '../../l4lb/records.ts'

/**
 * Returns the backends of host `number`: a task on the host's address with a TCP and a UDP port, a
 * UDP container, and a database elsewhere that the services file lists.
 */
export function backendsOn(number: number): readonly ProbedBackend[] {
  const nodeIp = ip(`10.0.0.${number}`)
  const backend = (task: string, protocol: 'tcp' | 'udp', address: string, at: number) => {
    return { protocol, address: ip(address), port: port(at), nodeIp, taskKey: task as TaskKey }
  }
  return [
    backend('f/web', 'tcp', nodeIp, 80),
    backend('f/web', 'udp', nodeIp, 53),
    backend('f/statsd', 'udp', `9.0.${number}.2`, 8125),
    backend('services/db', 'tcp', `10.1.0.${number}`, 5432),
  ]
}

/** Nodes are numbered from 1. The tests set SWIM's verdicts, which all nodes then share. */
export class ProbingCluster {
  readonly clock = new VirtualClock()
  readonly records = new Table<GossipRecordId, ClusterRecord>()
  /** The number of probes that each backend has received. */
  readonly probeCounts = new Map<string, number>()
  isHostUp: (from: number, host: number) => boolean = () => true
  backendResult: (from: number, backend: string) => BackendProbeResult = () => 'accepted'
  readonly #members = new Map<number, Member>()
  readonly #daemons = new Map<
    number,
    { prober: HostProber; swim: Table<NodeId, Member>; scope: Scope }
  >()

  constructor(size: number) {
    const numbers = Array.from({ length: size }, (_, index) => index + 1)
    for (const number of numbers) this.setSwim(number, {})
    for (const number of numbers) this.start(number)
    this.records.update([], true)
  }

  prober(number: number): HostProber {
    const daemon = this.#daemons.get(number)
    if (daemon === undefined) throw new Error(`daemon ${number} is not running`)
    return daemon.prober
  }

  /** Returns how node `observer` sees node `number`. */
  view(observer: number, number: number): Member | undefined {
    return this.prober(observer).members.snapshot.rows.get(nodeId(number))
  }

  /** Changes SWIM's view of a node on all running nodes. */
  setSwim(number: number, change: Partial<Member>): void {
    const endpoint = { address: ip(`10.0.0.${number}`), port: 62_501 }
    const versions = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
    const initial = { id: nodeId(number), endpoint, state: 'alive', isSelf: false } as const
    const member = { ...initial, ...versions, ...this.#members.get(number), ...change }
    this.#members.set(number, member)
    for (const [self, { swim }] of this.#daemons)
      swim.update([[member.id, { ...member, isSelf: self === number }]])
  }

  /** Ends a daemon without notice. Its records stay, and its peers do not suspect it yet. */
  async crash(number: number): Promise<void> {
    const closed = this.#daemons.get(number)?.scope.close()
    this.#daemons.delete(number)
    await this.clock.advance(0)
    await closed
  }

  start(number: number): void {
    const [self, scope, swim] = [nodeId(number), testScope(), new Table<NodeId, Member>()]
    const records = new Table<GossipRecordId, ClusterRecord>()
    const isIsolated = () =>
      [...this.#members].every(([other, { state }]) => other === number || state !== 'alive')
    const prober = new HostProber(
      { clock: this.clock, log: silentLog, scope },
      { self, swimMembers: swim, records, isIsolated, network: this.#networkOf(number) },
    )
    prober.backendsOf = (node) => backendsOn(Number.parseInt(node, 16))
    this.#daemons.set(number, { prober, swim, scope })
    swim.update([...this.#members].map(([n, each]) => [each.id, { ...each, isSelf: n === number }]))
    records.update(this.records.snapshot.rows, this.records.snapshot.isComplete)
    const receive = this.records.onChange(({ snapshot, keys }) => {
      const changes = [...keys].map((id) => [id, snapshot.rows.get(id)] as const)
      scope.defer(this.clock.after(1, () => records.update(changes, true)))
    })
    const publish = () => {
      const stale = [...this.records.snapshot.rows].filter(([, { node }]) => node === self)
      const own = [...prober.records.snapshot.rows].map(([id, record]) => {
        return [toRecordId(self, id), { ...record, node: self, version: 1 }] as const
      })
      this.records.update(new Map([...stale.map(([id]) => [id, undefined] as const), ...own]))
    }
    scope.defer(receive)
    scope.defer(prober.records.onChange(publish))
    publish()
  }

  #networkOf(from: number): ProbeTransport {
    return {
      probeHost: async ({ address }) => this.isHostUp(from, Number(address.split('.')[3])),
      probeBackend: async (backend) => {
        const key = formatTransportEndpoint(backend)
        this.probeCounts.set(key, (this.probeCounts.get(key) ?? 0) + 1)
        return this.backendResult(from, key)
      },
    }
  }
}
