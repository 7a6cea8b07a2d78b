/** A simulated host that can crash, with its own containers, disk and clocks. */
import type { Attachment, AttachmentKey } from '../../../src/model/attachment.ts'
import { attachmentKeyOf } from '../../../src/model/attachment.ts'
import { cidrContains } from '../../../src/model/cidr.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { type Network, type NetworkName, subnetCidrsOf } from '../../../src/model/network.ts'
import type { NodeId } from '../../../src/model/node.ts'
import type {
  Instant,
  KernelClaim,
  PeerClaim,
  PoolPosition,
} from '../../../src/overlay/subnets/schema.ts'
import type { MemoryTree } from '../../overlay/memory-store.ts'
import { Daemon, Killed, LEASE_MS } from './daemon.ts'
import { Disk, type DiskContent } from './disk.ts'

/** The state that all simulated hosts share: the store and the true time. */
export interface Environment {
  readonly tree: MemoryTree
  /** True if nodes keep assigning addresses while they cannot reach the store. */
  readonly isStoreEmbedded: boolean
  nowMs: number
  /** Lists the other nodes whose advertisement of a subnet or VTEP address the observer has. */
  readonly advertisersOf: (id: PoolPosition, observer: Host) => readonly PeerClaim[]
}

/** Runs a daemon and containers, and tracks how long it has been out of contact. */
export class Host {
  readonly node: NodeId
  readonly disk: Disk = new Disk()
  daemon: Daemon | undefined
  /** Whether gossip can reach this host. */
  isReachable = true
  isCut = false
  /** While suspended, neither the daemon nor the containers run. */
  isSuspended = false
  /** The last time at which the store or a peer could reach this host. */
  #contactMs = 0
  /** True if the host was out of contact for so long that its claims may have been freed. */
  wasAway = false
  /** Saved images of the disk. */
  readonly #images: DiskContent[] = []
  /** The running containers, with the addresses that they were given. */
  readonly containers: Map<AttachmentKey, Attachment> = new Map()
  wallOffsetMs = 0
  /** The subnets and the VTEP address in the kernel. They are also what the node advertises. */
  #programmed: readonly PoolPosition[] = []
  #networks: readonly Network[] = []
  readonly #environment: Environment
  /** The inode of each network namespace, by path. */
  readonly #namespaces = new Map<string, number>()
  #boots = 0
  #runs = 0
  #names = 0
  #bootedMs = 0
  #suspendedMs = 0

  constructor(node: NodeId, environment: Environment) {
    this.node = node
    this.#environment = environment
  }

  now(): Instant {
    const { nowMs } = this.#environment
    return {
      nowMs: nowMs - this.#bootedMs - this.#suspendedMs,
      wallMs: 1_700_000_000_000 + nowMs + this.wallOffsetMs,
    }
  }

  /** Runs an action during which the daemon may be killed. */
  act(acting: (daemon: Daemon) => void): void {
    const { daemon } = this
    if (daemon === undefined) return
    try {
      acting(daemon)
      if (daemon.engine.isSettled) this.#programmed = daemon.engine.claimedIndexes()
    } catch (error) {
      if (!(error instanceof Killed)) throw error
      this.kill()
    }
  }

  get inKernel(): readonly KernelClaim[] {
    const addresses = [...this.containers.values()].flatMap(({ attached }) => attached)
    return this.#programmed.map(({ pool, index }) => {
      const network = this.#networks.find(({ id }) => pool === `subnets/${id}`)
      const isInside = ({ address }: { address: Ip }) =>
        pool === 'vteps' ||
        (network && subnetCidrsOf(network, index).some((cidr) => cidrContains(cidr, address)))
      return { pool, index, isUsed: addresses.some(isInside) }
    })
  }

  /** Kills the daemon and deletes its claims file, its address database, or both. */
  loseFiles(which: number): void {
    this.kill()
    if (which % 3 !== 0) this.disk.keep(undefined)
    if (which % 3 !== 1)
      this.disk.content = { ...this.disk.content, records: new Map(), released: new Map() }
  }

  start(): void {
    if (this.daemon !== undefined) return
    const machine = {
      node: this.node,
      disk: this.disk,
      boot: `${this.#boots}`,
      isStoreEmbedded: this.#environment.isStoreEmbedded,
      now: () => this.now(),
      findNamespace: (path: string) => this.#namespaces.get(path),
      peers: {
        advertisersOf: (id: PoolPosition) => this.#environment.advertisersOf(id, this),
        isPredecessor: () => false,
      },
      inKernel: this.inKernel,
      containers: () => [...this.containers.values()],
    }
    this.daemon = new Daemon(
      machine,
      this.#environment.tree,
      `${this.node.slice(0, 4)}-${this.#runs++}`,
    )
    this.daemon.connection.isCut = this.isCut
  }

  kill(): void {
    this.daemon?.connection.end()
    this.daemon = undefined
  }

  /** Simulates a power loss. */
  crash(): void {
    this.kill()
    this.containers.clear()
    this.#programmed = []
    this.#namespaces.clear()
    this.#boots++
    this.#bootedMs = this.#environment.nowMs
    this.#suspendedMs = 0
  }

  keepImage(): void {
    this.#images.push(this.disk.content)
  }

  /** Reboots the host from an older disk image. */
  restoreImage(which: number): void {
    const image = this.#images[which % this.#images.length]
    if (image === undefined) return
    this.crash()
    this.disk.content = image
    // The image may list subnets that the node has released since, and that it uses in an outage.
    this.wasAway ||= this.#environment.isStoreEmbedded
  }

  /** Accounts for elapsed time. The monotonic clock of a suspended host does not advance. */
  pass(durationMs: number): void {
    if (this.isSuspended) this.#suspendedMs += durationMs
    else if (this.daemon !== undefined && (this.isReachable || !this.isCut)) {
      this.#contactMs = this.#environment.nowMs
    }
    if (this.#environment.nowMs - this.#contactMs >= LEASE_MS * 0.9) this.wasAway = true
  }

  cut(isCut: boolean): void {
    this.isCut = isCut
    if (this.daemon !== undefined) this.daemon.connection.isCut = isCut
  }

  /**
   * Starts a container. With `isResponseLost`, the daemon dies after assigning the addresses but
   * before responding.
   */
  startContainer(name: string, addresses: readonly Ip[], isResponseLost: boolean): void {
    this.act((daemon) => {
      const containerId = `c${this.#names++}`
      const namespacePath = `/run/netns/${containerId}`
      this.#namespaces.set(namespacePath, this.#names)
      const request = {
        network: name as NetworkName,
        containerId,
        interfaceName: 'eth0',
        runtime: 'cni',
        namespacePath,
        addresses,
        portMappings: [],
      } as const
      try {
        const attachment = daemon.allocations.attach(request, daemon.isFresh)
        if (isResponseLost) throw new Killed()
        this.containers.set(attachmentKeyOf(attachment), attachment)
      } catch (error) {
        this.#namespaces.delete(namespacePath)
        if (error instanceof Killed) throw error
      }
    })
  }

  /** Stops a container. `sendsDel` controls whether its runtime sends a CNI DEL. */
  endContainer(key: AttachmentKey | undefined, sendsDel: boolean): void {
    const attachment = key && this.containers.get(key)
    if (key === undefined || attachment === undefined) return
    this.containers.delete(key)
    this.#namespaces.delete(attachment.namespacePath ?? '')
    if (!sendsDel) return
    this.act(({ allocations }) => {
      try {
        allocations.detach(key)
      } catch {
        // The disk is full; the container is collected later.
      }
    })
  }

  /** Passes the current networks to the daemon, and stops the containers of removed networks. */
  setNetworks(networks: readonly Network[]): void {
    this.act((daemon) => {
      // Removing a network's bridge also disconnects its containers.
      const removed = this.#networks.filter(({ id }) => networks.every((each) => each.id !== id))
      for (const [key, { network }] of [...this.containers])
        if (removed.some(({ name }) => name === network)) this.endContainer(key, true)
      this.#networks = networks
      daemon.setNetworks(networks)
    })
  }

  /** Gives a daemon that cannot reach the embedded store the networks that it last knew. */
  useCachedNetworks(): void {
    if (this.#environment.isStoreEmbedded && this.#networks.length > 0)
      this.setNetworks(this.#networks)
  }

  /** Stops the containers whose subnet this node has lost. Returns true if there were any. */
  dropLost(daemon: Daemon): boolean {
    const lost = [...this.containers].filter(([, { attached }]) =>
      attached.some((address) => !daemon.holds(address)),
    )
    for (const [key] of lost) this.endContainer(key, true)
    return lost.length > 0
  }
}
