/**
 * One node of a large cluster, wired like the daemon. Its dataplane and record store are real, and
 * its peers are synthetic.
 */

import { Registry } from 'prom-client'
import { systemClock as clock } from '../src/base/clock.ts'
import { withHealth } from '../src/base/health.ts'
import { silentLog as log } from '../src/base/log.ts'
import { systemRandom as random } from '../src/base/random.ts'
import type { Scope } from '../src/base/scope.ts'
import { Table } from '../src/base/table.ts'
import { decodeMessages, encodeMessages } from '../src/gossip/wire/codec.ts'
import { BackendRegistry } from '../src/l4lb/backends/registry.ts'
import { startBalancer } from '../src/l4lb/balancer/balancer.ts'
import { L4LB_DEFAULTS } from '../src/l4lb/config.ts'
import type { Dataplane } from '../src/l4lb/dataplane/dataplane.ts'
import { AddressPolicy, type RunningBalancer } from '../src/l4lb/l4lb.ts'
import { cidrToVipRange } from '../src/l4lb/vips/address-space.ts'
import { VipAllocator } from '../src/l4lb/vips/allocator.ts'
import type { Member, MemberState } from '../src/model/node.ts'
import { type LocalRecord, localIdOf } from '../src/model/record.ts'
import { ClusterMonitor } from '../src/monitor/collector.ts'
import type { MonitorGossip, MonitorL4lb } from '../src/monitor/inputs.ts'
import { monitorMetrics } from '../src/monitor/metrics.ts'
import { buildOverview } from '../src/monitor/monitor.ts'
import { StatusPublisher } from '../src/monitor/node-summary.ts'
import { announce, nodeOf } from '../test/gossip/engine/nodes.ts'
import { Owner, Receiver } from '../test/gossip/engine/replication-fixture.ts'
import { backendAddress, syntheticSet, VIP_RANGE } from './synthetic.ts'

/** The number of synthetic peers, which are numbered from 0. */
export const NODES = 1000

const nodeId = (node: number) => nodeOf(`${node}`)

export class LargeCluster {
  readonly registry: Registry = new Registry()
  readonly l4lb: RunningBalancer
  readonly #backends: BackendRegistry
  readonly #receiver = new Receiver()
  readonly #gossip: MonitorGossip = {
    self: nodeId(NODES),
    clusterId: 'bench',
    members: new Table(),
    records: new Table(),
    isIsolated: () => false,
    isHostBusy: () => false,
    rpc: { call: async () => ({}), define: () => undefined },
  }

  constructor(dataplane: Dataplane, scope: Scope) {
    const ctx = withHealth({ clock, random, log, scope, registry: this.registry })
    const ranges = [VIP_RANGE]
    const own: MonitorL4lb['backends'] = new Table()
    own.update([], true)
    const allocator = new VipAllocator(ranges.map(cidrToVipRange))
    const cluster = scope.own(
      new BackendRegistry(ctx, { localBackends: own, gossip: this.#gossip, allocator }),
    )
    this.#backends = cluster
    const { records } = cluster
    this.l4lb = startBalancer(ctx, L4LB_DEFAULTS, {
      dataplane,
      allocator,
      records,
      policy: new AddressPolicy({ ranges, allowed: [] }, new Table()),
      problems: () => [],
      nodeIp: () => undefined,
    })
    const observer = new ClusterMonitor(ctx, {
      peers: this.#gossip,
      summary: new StatusPublisher(),
      facts: () => ({}),
      l4lb: {
        backends: records,
        services: this.l4lb.services,
        dataplane,
        registry: cluster,
        isInSync: () => true,
        isAccepting: async () => true,
        isEjected: () => false,
      },
    })
    monitorMetrics(this.registry, () => buildOverview(observer))
  }

  /**
   * Publishes each VIP's backends on consecutive nodes and waits until the kernel is programmed.
   */
  async launch(vips: number, backends: number): Promise<void> {
    await this.setMemberState([...Array(NODES).keys()], 'alive')
    for (let node = 0; node < NODES; node++) {
      const own = Array.from({ length: (vips * backends) / NODES }, (_, at) => at * NODES + node)
      this.#receive(
        node,
        own.map((backend) => syntheticSet(Math.floor(backend / backends), [backend])),
      )
    }
    this.#gossip.records.update(this.#receiver.harness.rows.splice(0), true)
    await this.l4lb.applied()
  }

  /** Applies a peer's records by decoding the bytes that it would send. */
  #receive(node: number, records: readonly LocalRecord[]): void {
    const owner = new Owner(`${node}`)
    owner.localRecords.publish(
      records.map((record) => [localIdOf(record), record]),
      true,
    )
    owner.harness.pass(10)
    this.#receiver.harness.ctx.membership.announce(announce(owner.harness.ctx.signer))
    for (const message of decodeMessages(encodeMessages(owner.chunksFrom(0))).messages) {
      if (message.kind === 'delta') this.#receiver.receive(message)
    }
  }

  /** Changes the member state of many nodes at once and waits until the kernel is programmed. */
  async setMemberState(nodes: readonly number[], state: MemberState): Promise<void> {
    let left = nodes.reduce((sum, node) => sum + this.#backends.countPublishedBy(nodeId(node)), 0)
    const published = Promise.withResolvers<void>()
    const stop = this.#backends.records.onChange(({ keys }) => {
      left -= keys.size
      if (left === 0) published.resolve()
    })
    this.#gossip.members.update(nodes.map((node) => [nodeId(node), memberOf(node, state)]))
    if (left > 0) await published.promise
    stop()
    await this.l4lb.applied()
  }
}

function memberOf(node: number, state: MemberState): Member {
  const endpoint = { address: backendAddress(node), port: 62_501 }
  const versions = { incarnation: 1, replicatedVersion: 1, knownVersion: 1, recordCount: 1 }
  return { id: nodeId(node), state, endpoint, isSelf: false, ...versions }
}
