/** One run of a host's daemon: the production engines with a simulated store, disk and clock. */

import { syncRows, Table } from '../../../src/base/table.ts'
import type { AttachedAddress, Attachment, AttachmentKey } from '../../../src/model/attachment.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Network, NodeSubnet, SubnetKey } from '../../../src/model/network.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { GracePeriod } from '../../../src/overlay/context.ts'
import { addressInSubnet } from '../../../src/overlay/ipam/address-pool.ts'
import { IpAllocator } from '../../../src/overlay/ipam/allocations.ts'
import type { FoundAttachment } from '../../../src/overlay/recovery.ts'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import { LeaseEngine, toSubnets } from '../../../src/overlay/subnets/engine.ts'
import { type CleanupSteps, LeaseExpiry } from '../../../src/overlay/subnets/lease-gc.ts'
import type {
  Instant,
  KernelClaim,
  LeaseAction,
  LeaseEvent,
  PeerClaims,
} from '../../../src/overlay/subnets/schema.ts'
import { parseLease } from '../../../src/overlay/subnets/schema.ts'
import type { MemoryTree } from '../../overlay/memory-store.ts'
import { StoreConnection } from './connection.ts'
import type { Disk } from './disk.ts'

/** The simulation uses the production timings. */
export const LEASE_MS: number = 24 * 3_600_000
const SURPLUS_GRACE_MS = 600_000
const ADDRESS_COOLDOWN_MS = 30_000
const LEAK_GRACE_MS = 60_000

/** The host facilities that a simulated daemon uses. */
export interface Machine {
  readonly node: NodeId
  readonly disk: Disk
  readonly boot: string
  readonly isStoreEmbedded: boolean
  /** Returns the time on this host's clocks. The monotonic one restarts at each boot. */
  readonly now: () => Instant
  /** Returns the inode of the namespace at this path. */
  readonly findNamespace: (path: string) => number | undefined
  readonly peers: PeerClaims
  /** The subnets and the VTEP address that are configured in the kernel. */
  readonly inKernel: readonly KernelClaim[]
  readonly containers: () => readonly FoundAttachment[]
}

/** Thrown to simulate a daemon that is killed in the middle of an operation. */
export class Killed extends Error {}

/** Wires the allocation engine, IPAM and lease expiry as the real daemon does. */
export class Daemon {
  readonly engine: LeaseEngine
  readonly allocations: IpAllocator
  readonly connection: StoreConnection
  readonly leases: Table<SubnetKey, NodeSubnet> = new Table()
  readonly usage: Table<SubnetKey, SubnetUsage> = new Table()
  readonly attachments: Table<AttachmentKey, Attachment> = new Table()
  readonly #machine: Machine
  readonly #tree: MemoryTree
  #inKernel: readonly KernelClaim[]
  readonly #expiry: LeaseExpiry
  readonly #leakGrace = new GracePeriod<AttachmentKey>(LEAK_GRACE_MS)
  #networks: readonly Network[] = []
  #gateways: ReadonlySet<Ip> = new Set()
  /** The number of effects after which the daemon is killed. */
  effectsLeft: number = Number.POSITIVE_INFINITY

  constructor(machine: Machine, tree: MemoryTree, instanceId: string) {
    this.#machine = machine
    this.#tree = tree
    this.#inKernel = machine.inKernel
    const { node, disk, boot } = machine
    this.connection = new StoreConnection(tree, machine.isStoreEmbedded)
    const { claims } = disk.content
    const saved = claims?.boot === boot ? claims.saved : undefined
    this.engine = new LeaseEngine({
      node,
      instanceId: saved === undefined ? instanceId : parseLease(saved.lease.claim.value).instanceId,
      leaseMs: LEASE_MS,
      surplusGraceMs: SURPLUS_GRACE_MS,
      vtepIndexes: [{ first: 1, count: 6 }],
    })
    this.#expiry = new LeaseExpiry(node, LEASE_MS)
    this.allocations = new IpAllocator({
      file: disk,
      boot: { id: boot, uptimeMs: () => machine.now().nowMs },
      cooldownMs: ADDRESS_COOLDOWN_MS,
      findNamespace: machine.findNamespace,
      attachments: this.attachments,
      usage: this.usage,
    })
    const former = [...this.allocations.findDead()].filter(([, record]) => record.boot !== boot)
    this.#release(former.map(([key]) => key))
    this.#recover()
    if (saved !== undefined) this.handle({ kind: 'restored', saved })
    else this.handle({ kind: 'rebooted', held: claims?.saved.held ?? [] })
    this.handle({ kind: 'peers', peers: machine.peers })
    this.handle({ kind: 'verify' })
    this.tick()
  }

  get isFresh(): boolean {
    return this.engine.isFresh(this.#machine.now())
  }

  /** Returns true if the address is in one of this node's subnets, judging by its gateway. */
  holds({ gateway }: AttachedAddress): boolean {
    return this.#gateways.has(gateway)
  }

  setNetworks(networks: readonly Network[]): void {
    this.#networks = networks
    const inKernel = this.#inKernel
    this.#inKernel = []
    this.handle({ kind: 'networks', networks, inKernel })
  }

  tick(): void {
    this.handle({ kind: 'tick', usage: this.usage.snapshot.rows })
  }

  /** @throws Killed if `effectsLeft` runs out */
  handle(input: LeaseEvent): void {
    const effects = this.engine.handle(input, this.#machine.now())
    const { revision } = this.leases.snapshot
    const held = this.engine.claimedIndexes()
    syncRows(this.leases, toSubnets(held, this.#networks))
    if (this.leases.snapshot.revision !== revision) {
      const leases = [...this.leases.snapshot.rows.values()]
      this.#gateways = new Set(
        leases.flatMap(({ subnets }) =>
          subnets.map((subnet) => addressInSubnet(subnet, 0n).gateway),
        ),
      )
      this.allocations.setSubnets(this.leases.snapshot.rows)
    }
    for (const effect of effects) this.#perform(effect)
  }

  /** Releases the addresses of containers that have been gone for the grace period. */
  collect(): void {
    const dead = this.allocations.findDead().keys()
    this.#release(this.#leakGrace.findExpired(dead, this.#machine.now().nowMs))
    if (this.allocations.dependsOnKernel) this.#recover()
    this.allocations.refreshUsage()
  }

  #recover(): void {
    this.allocations.recover({ bridges: [], containers: this.#machine.containers() }, new Map())
  }

  /** While the disk is full nothing is released. The next scan finds the same attachments. */
  #release(dead: readonly AttachmentKey[]): void {
    if (this.#machine.disk.isFull) return
    for (const key of dead) this.allocations.detach(key)
  }

  /** Scans for expired leases of other nodes and starts freeing their claims. */
  expireLeases(tree: MemoryTree, isReachable: (node: NodeId) => boolean): void {
    if (this.connection.isCut) return
    const leases = tree.readAll('nodes')
    const transactions = this.#expiry.scan({ leases, isReachable }, this.#machine.now().nowMs)
    for (const transaction of transactions) this.#follow(transaction, transaction.next())
  }

  #follow(transaction: CleanupSteps, step: ReturnType<CleanupSteps['next']>): void {
    if (step.done === true) return
    this.connection.send(step.value, (response) => {
      if (response.kind === 'done') this.#follow(transaction, transaction.next(response.claim))
    })
  }

  #perform(effect: LeaseAction): void {
    if (this.effectsLeft-- <= 0) throw new Killed()
    if (effect.kind === 'save') {
      const { disk, boot } = this.#machine
      disk.keep(effect.saved && { boot, saved: effect.saved })
    } else if (effect.kind === 'list') {
      this.handle({ kind: 'listed', pool: effect.pool, claims: this.#tree.readAll(effect.pool) })
    } else if (effect.kind === 'request') {
      const { request } = effect
      this.connection.send(request, (response) =>
        this.handle({ kind: 'response', request, response }),
      )
    }
  }
}
