/** A simulated cluster: hosts, their store, and the networks that operators add and remove. */
import type { Network } from '../../../src/model/network.ts'
import { Manifest } from '../../../src/overlay/networks/registry.ts'
import { type PoolPosition, RELEASED } from '../../../src/overlay/subnets/schema.ts'
import { networkOf, nodeIdOf } from '../../overlay/cluster.ts'
import type { MemoryTree } from '../../overlay/memory-store.ts'
import { LEASE_MS } from './daemon.ts'
import { type Environment, Host } from './host.ts'

const RANGES = { dcos: '10.0.0.0/25 28', web: '10.0.1.0/26 29' } as const

export type SimulatedName = keyof typeof RANGES

/** Owns the simulated time and the network manifest, and drives all hosts. */
export class Cluster {
  readonly environment: Environment
  readonly hosts: readonly Host[]
  #document = Manifest.parse(undefined)
  #generations = 0
  readonly #backups: (() => void)[] = []
  /** True once the store has been restored, after which it is no longer the only authority. */
  hasLostData = false

  /** Without `hasGossip`, no node learns its peers' subnets, so that only the store guards them. */
  constructor(
    hostCount: number,
    tree: MemoryTree,
    { hasGossip, isStoreEmbedded }: { hasGossip: boolean; isStoreEmbedded: boolean },
  ) {
    this.environment = {
      tree,
      isStoreEmbedded,
      nowMs: 0,
      advertisersOf: (id, host) => (hasGossip ? this.#advertisersOf(id, host) : []),
    }
    this.hosts = Array.from(
      { length: hostCount },
      (_, index) => new Host(nodeIdOf(index), this.environment),
    )
    this.environment.tree.create('networks', '')
    this.backUpStore() // Restoring this backup empties the store.
    this.makeNetwork('dcos')
    this.makeNetwork('web')
    for (const host of this.hosts) this.start(host)
  }

  start(host: Host): void {
    host.start()
    if (host.isCut) host.useCachedNetworks()
    else host.setNetworks(this.networks)
  }

  get networks(): readonly Network[] {
    return [...this.#document.networks.values()]
  }

  makeNetwork(name: SimulatedName): void {
    if (this.networks.some((network) => network.name === name)) return
    const network = networkOf(name, [RANGES[name]], this.#generations++)
    this.#write(this.#document.with(network, network.id))
  }

  removeNetwork(name: SimulatedName): void {
    this.#write(this.#document.without(name))
  }

  backUpStore(): void {
    this.#backups.push(this.environment.tree.backUp())
  }

  /**
   * Restores a backup. This ends every session, so requests in flight fail. The manifest is repaired
   * at once, because its repair is not part of the allocation engine.
   */
  restoreStore(which: number): void {
    this.hasLostData = true
    this.#backups[which % this.#backups.length]?.()
    this.#write(this.#document)
    this.reconnect()
  }

  /** Ends every session, as a restart of the store or a move with a complete copy does. */
  reconnect(): void {
    for (const host of this.hosts) {
      host.act((daemon) => {
        for (let left = daemon.connection.count; left > 0; left--) daemon.connection.lose(0)
        daemon.connection.forget()
        daemon.handle({ kind: 'verify' })
      })
    }
  }

  #advertisersOf({ pool, index }: PoolPosition, observer: Host) {
    const others = observer.isReachable ? this.hosts.filter((host) => host !== observer) : []
    return others.flatMap(({ node, inKernel, isReachable }) => {
      const found = inKernel.find((each) => each.pool === pool && each.index === index)
      return found && isReachable ? [{ node, isUsed: found.isUsed }] : []
    })
  }

  /** Mirrors `deleteOrphanSubnets` in `src/overlay/networks/networks.ts`. */
  sweep(): void {
    const { tree } = this.environment
    const held = new Set<string>()
    for (const [id, { version }] of tree.readAll('subnets')) {
      if (this.#document.ids.has(id)) continue
      const claims = [...tree.readAll(`subnets/${id}`).values()]
      if (claims.some(({ value }) => value !== RELEASED)) held.add(id)
      else tree.remove(`subnets/${id}`, version)
    }
    this.#write(this.#document.withFormer(held))
  }

  /** Advances time without letting any daemon act. */
  wait(durationMs: number): void {
    this.environment.nowMs += durationMs
    for (const host of this.hosts) host.pass(durationMs)
  }

  /** Advances time by hours, during which each daemon does its periodic work where it can. */
  work(hours: number): void {
    for (let left = hours; left > 0; left--) {
      this.wait(LEASE_MS / 24)
      for (const host of this.hosts) {
        host.daemon?.connection.forget()
        if (host.isSuspended) continue
        if (!host.isCut) host.setNetworks(this.networks)
        host.act((daemon) => {
          daemon.tick()
          daemon.connection.settle()
          daemon.expireLeases(this.environment.tree, (node) => this.isReachable(node, host))
          // The requests of the last hour stay in flight.
          if (left > 1) daemon.connection.settle()
          daemon.collect()
        })
      }
      this.sweep()
    }
    for (const host of this.hosts) host.isSuspended = false
  }

  /** Returns true if the observer's gossip would list the node as alive. */
  isReachable(node: string, observer: Host): boolean {
    // The embedded store is reached by gossip, so an isolated observer cannot expire a lease in it.
    if (this.environment.isStoreEmbedded && !observer.isReachable) return true
    const host = this.hosts.find((each) => each.node === node)
    return (
      host?.daemon !== undefined && host.isReachable && !host.isSuspended && observer.isReachable
    )
  }

  #write(document: Manifest): void {
    const { tree } = this.environment
    this.#document = document
    tree.replace('networks', document.text, tree.read('networks')?.version ?? 0)
  }
}
