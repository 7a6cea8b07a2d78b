/** Fixtures that build the DNS zones of node 1 from gossip records that the test supplies. */

import { decode } from 'dns-packet'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import type { NameSeniority } from '../../../src/cluster/name-seniority.ts'
import type { MasterReport } from '../../../src/dns/zones/codec.ts'
import { type NameSources, publishDnsRecords } from '../../../src/dns/zones/publisher.ts'
import { type DnsZoneOptions, type DnsZones, maintainZones } from '../../../src/dns/zones/zones.ts'
import { AddressPolicy, type ReservedRanges } from '../../../src/l4lb/vips/address-policy.ts'
import type { VipDnsName } from '../../../src/model/dns-name.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import type { LocalRecord, LocalRecordId } from '../../../src/model/record.ts'
import type { Task, TaskKey } from '../../../src/model/task.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { ip, nodeId, port } from '../../l4lb/records.ts'
import { FakeGossip } from '../../l4lb/vips/cluster-nodes.ts'

/** A simulated node that publishes the DNS data of its tasks as gossip records. */
export class DnsPublishingTestNode {
  readonly tasks: Table<TaskKey, Task> = new Table()
  readonly reserved: ReservedRanges = new Table()
  readonly clock: VirtualClock = new VirtualClock()
  readonly scope: Scope = new Scope((error) => {
    throw error
  })
  readonly records: Table<LocalRecordId, LocalRecord>
  masters: MasterReport | undefined

  /** @param number the last octet of the node's address, 10.0.0.x */
  constructor(number: number, overrides: Partial<NameSources> = {}, seniority?: NameSeniority) {
    const { tasks, clock, scope } = this
    const cidr = { base: ip('9.0.0.0'), prefixLength: 8 }
    this.reserved.update([
      ['9.0.0.0/8', { name: 'dcos', cidr, use: 'containers', nodePrefixLength: 24 }],
    ])
    this.records = publishDnsRecords(
      { clock, scope },
      {
        tasks,
        schedulers: () =>
          [...tasks.snapshot.rows.values()].flatMap(({ namespace, mesos }) =>
            mesos?.schedulerHost ? { namespace, address: ip(mesos.schedulerHost) } : [],
          ),
        masters: () => this.masters,
        agentPort: () => port(5051),
        nodeIp: () => ip(`10.0.0.${number}`),
        hostName: `worker${number}`,
        addressPolicy: new AddressPolicy({ ranges: [], allowed: [] }, this.reserved),
        ...overrides,
      },
      seniority,
    )
  }

  /** Replaces all tasks of the node. */
  run(...tasks: readonly Task[]): void {
    this.tasks.replace(new Map(tasks.map((task) => [task.key, task])))
  }
}

/** A simulated cluster, with the DNS zones that its first node (10.0.0.1) builds. */
export class DnsTestCluster {
  readonly node: DnsPublishingTestNode
  readonly gossip: FakeGossip = new FakeGossip(nodeId(1))
  readonly vips: Table<string, VipDnsName> = new Table()
  readonly networks: Table<NetworkName, Network> = new Table()
  readonly zones: DnsZones

  constructor(domain?: string, seniority?: NameSeniority) {
    this.node = new DnsPublishingTestNode(1, { domain }, seniority)
    this.zones = this.build({ domain }, seniority)
  }

  /** Builds the DNS zones from scratch, from the current gossip records. */
  build(options: Partial<DnsZoneOptions> = {}, seniority?: NameSeniority): DnsZones {
    const { node, gossip, vips, networks } = this
    const { clock, scope, records: ownRecords } = node
    return maintainZones(
      withHealth({ clock, log: silentLog, scope }),
      { cnames: [], ...options },
      { ownRecords, gossip, vips, networks, seniority },
    )
  }

  /** Replaces a peer's gossip records with those for the given tasks and Mesos masters. */
  async receive(number: number, ...known: readonly (Task | MasterReport)[]): Promise<void> {
    const other = new DnsPublishingTestNode(number)
    other.masters = known.find((each) => 'kind' in each)
    other.run(...known.filter((each) => 'key' in each))
    this.gossip.receiveRecords(nodeId(number), new Map(other.records.snapshot.rows))
    await other.scope.close()
  }

  /** Marks all inputs of the DNS zones as fully loaded. */
  complete(): void {
    this.node.tasks.update([], true)
    this.gossip.records.update([], true)
    this.vips.update([], true)
  }

  /** Returns the `navstar-dns` configuration entries whose key contains `text`. */
  entriesOf(text: string): readonly CacheEntry[] {
    return [...this.zones.entries.snapshot.rows.values()].filter(({ key }) => key.includes(text))
  }

  /**
   * Returns the DNS answers as text, e.g. `9.0.1.5`. Answers for unhealthy tasks or suspect nodes
   * follow a `|`.
   */
  answers(name: string, type = 'A'): readonly string[] {
    return answersOf(this.zones.entries.snapshot.rows.get(`record ${name} ${type}`))
  }

  close(): Promise<void> {
    return this.node.scope.close()
  }
}

/** Formats each RDATA of an RRset as text. */
function answersOf(entry: CacheEntry | undefined): readonly string[] {
  const type = entry?.key.split(' ')[1] ?? ''
  const [, ...lists] = entry?.value.split(' ') ?? []
  const texts = lists.map((list) => list.split(',').map((data) => textOf(type, data)))
  return texts.flatMap((list, index) => (index === 0 ? list : ['|', ...list]))
}

const TYPE_NUMBERS: Readonly<Record<string, number>> = {
  A: 1,
  NS: 2,
  CNAME: 5,
  SOA: 6,
  PTR: 12,
  AAAA: 28,
  SRV: 33,
}

/** Wraps the RDATA in a DNS message and decodes it as a client would. */
function textOf(type: string, base64: string): string {
  const data = Buffer.from(base64, 'base64')
  const head = Buffer.from([0, 0, 0x80, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0])
  const record = Buffer.from([0, TYPE_NUMBERS[type] ?? 0, 0, 1, 0, 0, 0, 0, 0, data.length])
  const [answer] = decode(Buffer.concat([head, record, data])).answers ?? []
  if (answer?.type === 'SRV') return `${answer.data.port} ${answer.data.target}`
  return answer !== undefined && 'data' in answer ? String(answer.data) : ''
}
