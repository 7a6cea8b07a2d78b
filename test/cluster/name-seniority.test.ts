/**
 * Tests which claimant keeps a contested name. Each node runs the real publishers and resolvers for
 * both VIP names and task names, and the test copies gossip records between the nodes.
 */

import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import type { DaemonContext } from '../../src/base/context.ts'
import { Table } from '../../src/base/table.ts'
import { NameSeniority } from '../../src/cluster/name-seniority.ts'
import { openTaskNameSeniority, publishDnsRecords } from '../../src/dns/zones/publisher.ts'
import { decodeDnsRecords } from '../../src/dns/zones/records.ts'
import { maintainZones } from '../../src/dns/zones/zones.ts'
import { BackendPublisher } from '../../src/l4lb/backends/publisher.ts'
import { BackendRegistry, toBackendRecordChanges } from '../../src/l4lb/backends/registry.ts'
import { DesiredState } from '../../src/l4lb/balancer/desired-state.ts'
import { L4LB_DEFAULTS } from '../../src/l4lb/config.ts'
import { LocalBackends } from '../../src/l4lb/labels/local-backends.ts'
import { cidrToVipRange } from '../../src/l4lb/vips/address-space.ts'
import { VipAllocator } from '../../src/l4lb/vips/allocator.ts'
import { openVipNameSeniority, VipNameOwners } from '../../src/l4lb/vips/name-owners.ts'
import type { LocalRecord, LocalRecordId } from '../../src/model/record.ts'
import type { Task, TaskKey } from '../../src/model/task.ts'
import type { Service } from '../../src/model/vip.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { ip, nodeId, port, RULES, task } from '../l4lb/records.ts'
import { FakeGossip, settled } from '../l4lb/vips/cluster-nodes.ts'

/** Both map to the DNS name `bank`, and the thief sorts first. The value is the task's port. */
const PORTS = { '/bank': 1000, '/ba/nk': 2000 } as const
type Claimant = keyof typeof PORTS
const BANK: Claimant = '/bank'
const THIEF: Claimant = '/ba/nk'
const HOUR_MS = 3_600_000

interface NodeOptions {
  readonly clockOffsetMs?: number
  /** The node publishes its records, but has not received all records of the cluster. */
  readonly isSyncing?: boolean
  readonly running?: readonly Claimant[]
}

class TestNode {
  readonly gossip: FakeGossip
  readonly tasks = new Table<TaskKey, Task>()
  readonly number: number
  readonly ctx: DaemonContext
  readonly #services = new Map<string, Service | undefined>()
  #tables: readonly Table<LocalRecordId, LocalRecord>[] = []
  #zones: ReturnType<typeof maintainZones> | undefined

  constructor(number: number, ctx: DaemonContext) {
    this.number = number
    this.ctx = ctx
    this.gossip = new FakeGossip(nodeId(number))
  }

  async start(): Promise<void> {
    const { ctx, gossip, tasks } = this
    const seniority = openVipNameSeniority(ctx, gossip)
    const taskNames = openTaskNameSeniority(ctx, gossip)
    const localBackends = new LocalBackends(ctx, {}, { tasks, policy: RULES }).records
    const allocator = new VipAllocator(L4LB_DEFAULTS.ranges.map(cidrToVipRange))
    const registry = new BackendRegistry(ctx, { localBackends, gossip, allocator })
    const desired = new DesiredState(allocator, RULES)
    const update = (
      changes: Parameters<typeof desired.update>[0],
      moved: Iterable<string> = [],
    ) => {
      for (const [key, service] of desired.update(changes, { nodeIp: undefined, moved }))
        this.#services.set(key, service)
    }
    const owners = new VipNameOwners({ seniority, localBackends, registry, gossip })
    desired.nameOwners = owners
    owners.onChange((names) =>
      update(
        [],
        [...names].filter((name) => desired.isContested(name)),
      ),
    )
    update([...registry.records.snapshot.rows.values()].map((record) => [record, true]))
    registry.records.onChange((change) => update(toBackendRecordChanges(change)))
    const file = { take: () => undefined, saveSoon: () => undefined }
    const publisher = BackendPublisher.start(ctx, L4LB_DEFAULTS, {
      localBackends,
      gossip,
      allocator,
      file,
      seniority,
    })
    const nodeIp = () => ip(`10.0.0.${this.number}`)
    const sources = {
      tasks,
      nodeIp,
      addressPolicy: RULES,
      hostName: 'h',
      agentPort: () => undefined,
      masters: () => undefined,
    }
    const ownRecords = publishDnsRecords(ctx, sources, taskNames)
    this.#tables = [publisher.records, ownRecords]
    this.#zones = maintainZones(
      ctx,
      { cnames: [] },
      { gossip, ownRecords, vips: new Table(), seniority: taskNames },
    )
  }

  run(...claimants: readonly Claimant[]): void {
    const nodeIp = ip(`10.0.0.${this.number}`)
    const tasks = claimants.map((name) => {
      const number = port(PORTS[name])
      const ports = [
        { protocol: 'tcp' as const, port: number, name: 'http', vips: [`${name}:${number}`] },
      ]
      return task({ id: name, name, nodeIp, addresses: [nodeIp], ports })
    })
    this.tasks.replace(new Map(tasks.map((each) => [each.key, each])))
  }

  get published(): ReadonlyMap<LocalRecordId, LocalRecord> {
    return new Map(this.#tables.flatMap(({ snapshot }) => [...snapshot.rows]))
  }

  /** Returns the claimants behind the VIP, behind the task's name and behind the VIP's SRV records. */
  get owners(): readonly (string | undefined)[] {
    const portsOf = (name: string) => {
      const row = this.#zones?.entries.snapshot.rows.get(`record ${name} SRV`)
      return (row ? decodeDnsRecords(row) : []).map((each) => each.type === 'SRV' && each.data.port)
    }
    const all = [
      [...this.#services.values()]
        .flatMap((service) => service?.backends ?? [])
        .map((each) => each.port),
      portsOf('_bank._tcp.marathon.mesos'),
      portsOf('_http._tcp.bank.marathon.l4lb.thisdcos.directory'),
    ]
    const claimantsOn = (ports: readonly unknown[]) =>
      [BANK, THIEF].filter((each) => ports.includes(PORTS[each])).join()
    return all.map(claimantsOn)
  }
}

class TestCluster {
  readonly nodes = new Map<number, TestNode>()
  #wallMs = 1_700_000_000_000

  /** Starts a node, or restarts it with its state directory. Its tasks run before it has joined. */
  async start(number: number, options: NodeOptions = {}): Promise<TestNode> {
    const before = this.nodes.get(number)
    await before?.ctx.scope.close()
    const clock = new VirtualClock()
    clock.wallMs = () => this.#wallMs + (options.clockOffsetMs ?? 0)
    const ctx = testContext(clock)
    const node = new TestNode(number, {
      ...ctx,
      stateDirectory: (before?.ctx ?? ctx).stateDirectory,
    })
    node.run(...(options.running ?? []))
    await node.start()
    await settled()
    this.nodes.set(number, node)
    // Peers send the node's earlier records back to it, unless it is alone.
    if (before && this.nodes.size > 1) node.gossip.receiveRecords(nodeId(number), before.published)
    for (const peer of this.nodes.values())
      if (peer !== node) node.gossip.receiveRecords(nodeId(peer.number), peer.published)
    node.gossip.records.update([], options.isSyncing !== true)
    await this.exchange()
    return node
  }

  /** Copies all records to all nodes until nothing changes, and advances the time. */
  async exchange(): Promise<void> {
    for (let round = 0; round < 3; round++) {
      await settled()
      for (const from of this.nodes.values())
        for (const to of this.nodes.values())
          if (to !== from) to.gossip.receiveRecords(nodeId(from.number), from.published)
    }
    await settled()
    this.wait()
  }

  wait(): void {
    this.#wallMs += 1000
  }

  async run(number: number, ...claimants: readonly Claimant[]): Promise<void> {
    this.nodes.get(number)?.run(...claimants)
    await this.exchange()
  }

  expectOwner(claimant: Claimant): void {
    for (const [number, node] of this.nodes) {
      expect(node.owners, `node ${number}`).toEqual([claimant, claimant, claimant])
    }
  }
}

/** Starts three nodes, with the bank on the first and then the thief on the second. */
async function contest(first: NodeOptions = {}, second: NodeOptions = {}): Promise<TestCluster> {
  const cluster = new TestCluster()
  await cluster.start(1, first)
  await cluster.start(2, second)
  await cluster.start(3)
  await cluster.run(1, BANK)
  await cluster.run(2, THIEF)
  return cluster
}

describe('the senior claimant keeps a name', () => {
  test.for<readonly [string, NodeOptions, NodeOptions]>([
    ['the clocks are correct', {}, {}],
    ['the junior’s clock is behind', {}, { clockOffsetMs: -HOUR_MS }],
    ['the junior’s time is in the future', {}, { clockOffsetMs: HOUR_MS }],
    ['the senior’s clock is ahead', { clockOffsetMs: HOUR_MS }, {}],
  ])('on all nodes and on a new node, if %s', async ([, first, second]) => {
    const cluster = await contest(first, second)
    cluster.expectOwner(BANK)
    await cluster.start(4, { running: [THIEF], clockOffsetMs: -HOUR_MS })
    cluster.expectOwner(BANK)
  })

  test('while its node is still syncing, and afterwards', async () => {
    const cluster = await contest({ isSyncing: true }, { clockOffsetMs: -HOUR_MS })
    cluster.expectOwner(BANK)
    cluster.nodes.get(1)?.gossip.records.update([], true)
    await cluster.exchange()
    cluster.expectOwner(BANK)
  })

  test('while its tasks are replaced by younger ones on other nodes', async () => {
    const cluster = await contest()
    await cluster.run(3, BANK)
    await cluster.run(1)
    cluster.expectOwner(BANK)
  })

  test('until its last task ends, and does not take it back afterwards', async () => {
    const cluster = await contest()
    await cluster.run(1)
    cluster.expectOwner(THIEF)
    await cluster.run(1, BANK)
    cluster.expectOwner(THIEF)
  })

  test('after a partition in which both claims were made', async () => {
    const cluster = new TestCluster()
    const [first, second] = [await cluster.start(1), await cluster.start(2)]
    first.run(BANK)
    cluster.wait()
    second.run(THIEF)
    await cluster.exchange()
    cluster.expectOwner(BANK)
  })

  test('after a restart of a single node that runs both', async () => {
    const cluster = new TestCluster()
    await cluster.start(1, { running: [BANK] })
    await cluster.run(1, BANK, THIEF)
    await cluster.start(1, { running: [THIEF, BANK] })
    cluster.expectOwner(BANK)
  })

  test('after its node has lost its state files', async () => {
    const cluster = await contest()
    const { scope, stateDirectory } = cluster.nodes.get(1)?.ctx ?? expect.unreachable()
    await scope.close()
    for (const file of ['vip-names.json', 'task-names.json']) await rm(join(stateDirectory, file))
    await cluster.start(1, { running: [BANK] })
    cluster.expectOwner(BANK)
  })

  test('except while its host is dead', async () => {
    const cluster = await contest()
    const observer = cluster.nodes.get(3) ?? expect.unreachable()
    observer.gossip.setState(nodeId(1), 'dead')
    await expect.poll(() => observer.owners).toEqual([THIEF, THIEF, THIEF])
    observer.gossip.setState(nodeId(1), 'alive')
    await expect.poll(() => observer.owners).toEqual([BANK, BANK, BANK])
  })
})

test('a claim from the future does not move the address of a VIP', () => {
  const allocator = new VipAllocator(L4LB_DEFAULTS.ranges.map(cidrToVipRange))
  const claim = (node: number, name: string, address: string, claimedAtMs: number) =>
    allocator.claim([
      { family: 4, name, node: nodeId(node), claim: { address: ip(address), claimedAtMs } },
    ])
  claim(2, 'bank.marathon', '11.0.0.7', 1_700_000_000_000)
  claim(1, 'bank.marathon', '11.0.0.8', Number.MAX_SAFE_INTEGER)
  claim(1, 'a.marathon', '11.0.0.7', Number.MAX_SAFE_INTEGER)
  expect(allocator.addressOf('bank.marathon', 4)).toBe('11.0.0.7')
})

describe('the time of a claim', () => {
  const [own, other] = [
    { name: 'db', claimant: 'own' },
    { name: 'db', claimant: 'other' },
  ]
  const create = (wallMs = 1000) => new NameSeniority({ wallMs: () => wallMs })
  const clusterWith = (times: ReadonlyMap<string, number>) => ({
    claimantsOf: () => times.keys(),
    earliestTimesOf: () => times,
  })

  test('is restored until all tasks are known, and then dropped unless a task uses it', () => {
    const seniority = create()
    for (const sinceMs of [5, 9])
      seniority.restore([
        { ...own, sinceMs },
        { ...other, sinceMs },
      ])
    seniority.update([], [], false)
    seniority.update([own], [], true)
    seniority.restore([{ ...other, sinceMs: 5 }])
    expect(seniority.list()).toMatchObject([{ ...own, sinceMs: 5 }])
  })

  test('follows that of a rival whose clock is ahead, once the cluster’s claims are known', async () => {
    const seniority = create()
    seniority.update([own], [], true)
    await Promise.resolve()
    seniority.compareWith(clusterWith(new Map([['other', 5000]])))
    await Promise.resolve()
    expect(seniority.sinceMsOf(own)).toBe(5001)
  })

  test('stays behind an earlier provisional claim until that is final', async () => {
    const [rival, seniority] = [create(2000), create()]
    rival.update([other], [], true)
    const times = new Map(rival.list().map(({ claimant, sinceMs }) => [claimant, sinceMs]))
    seniority.compareWith(clusterWith(times))
    seniority.update([own], [], true)
    expect(seniority.sinceMsOf(own)).toBeGreaterThan(Math.max(...times.values()))
    times.set('other', 2000)
    seniority.review('db')
    await Promise.resolve()
    expect(seniority.sinceMsOf(own)).toBe(2001)
  })

  test('is not delayed by a later provisional claim', () => {
    const seniority = create()
    seniority.compareWith(clusterWith(new Map([['other', Number.MAX_SAFE_INTEGER]])))
    seniority.update([own], [], true)
    expect(seniority.sinceMsOf(own)).toBe(1000)
  })
})
