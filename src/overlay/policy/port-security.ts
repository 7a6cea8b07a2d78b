/**
 * Binds each container's bridge port to the addresses that IPAM or Docker has assigned to it, and keeps the
 * table of `port-security-rules.ts` up to date.
 *
 * The name of a port that `navstar-cni` creates follows from the container's id. Docker and other
 * CNI plugins choose their own names, so their ports are identified by the MAC address at the far
 * end of the veth. Such a binding lasts as long as the port, also across daemon restarts, so a
 * container cannot escape it by changing its MAC address. Ports that belong to no known container,
 * such as an operator's tap device, are not restricted.
 */
import type { NavstarError } from '../../base/errors.ts'
import { createReconciler, type Reconcilable } from '../../base/reconciler.ts'
import { syncRows, Table } from '../../base/table.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import type { NftElements } from '../../kernel/nftables-sets.ts'
import { ManagedNftTable, type NftTableChange } from '../../kernel/nftables-table.ts'
import { assertApplied } from '../../kernel/operation.ts'
import type { Link, LinkOperation } from '../../kernel/routes.ts'
import { type Attachment, type AttachmentKey, hostVethNameOf } from '../../model/attachment.ts'
import type { Mac } from '../../model/mac.ts'
import { bridgeNameOf } from '../../model/network.ts'
import type { OverlayContext } from '../context.ts'
import {
  buildPortSecurityElements,
  findPortBinding,
  PORT_SECURITY_TABLE,
  type PortBinding,
} from './port-security-rules.ts'

type AttachmentTable = Table<AttachmentKey, Attachment>

/** The running subsystem that stops containers from sending with the addresses of other senders. */
export interface PortSecurity {
  /** The bindings by the name of the bridge port. */
  readonly bindings: Table<string, PortBinding>
  /**
   * Resolves once the current containers are bound to their ports. It also resolves if that fails,
   * so that containers can still start.
   */
  settled(): Promise<void>
}

const MAX_BACKOFF_MS = 10_000

/**
 * Starts maintaining the port security table. The table stays in the kernel when the daemon stops.
 *
 * @param namespacePath the host's network namespace; defaults to that of the process
 */
export async function startPortSecurity(
  {
    clock,
    random,
    scope,
    log,
    health,
  }: Pick<OverlayContext, 'clock' | 'random' | 'scope' | 'log' | 'health'>,
  attachments: AttachmentTable,
  namespacePath?: string,
): Promise<PortSecurity> {
  const kernel = scope.own(await openNamespace(namespacePath))
  const target = new PortSecurityReconciler(kernel, attachments)
  const loop = createReconciler({ clock, random, health, log: log.child('policy') }, target, {
    maxBackoffMs: MAX_BACKOFF_MS,
    driftMessage: 'port security rules were changed externally',
    code: 'PORT_SECURITY_SYNC_FAILED',
  })
  scope.defer(attachments.onChange(() => loop.refresh()))
  kernel.watchTables([PORT_SECURITY_TABLE.name], ({ kind, subject }) => {
    target.invalidateTable()
    loop.invalidate(`${kind} ${subject}`)
  })
  kernel.watchLinks(({ kind }) => {
    if (kind === 'link' || kind === 'overflow') loop.refresh()
  })
  loop.start(scope)
  return {
    bindings: target.bindings,
    settled: async () => {
      if (loop.status.failures === 0) await loop.waitForRound()
    },
  }
}

/**
 * The bit for LLDP in a bridge's `group_fwd_mask`. Without it, frames to the LLDP address pass no
 * netfilter hook, although the bridge learns their source address and delivers them to the host.
 *
 * **Source:** `br_handle_frame` in `net/bridge/br_input.c`
 */
const FORWARD_LLDP = 1 << 0x0e

type PortSecurityOperation = NftTableChange | Extract<LinkOperation, { kind: 'setLink' }>

type PortSecurityKernel = Pick<NetNamespace, 'nftables' | 'routes'>

export class PortSecurityReconciler implements Reconcilable<PortSecurityOperation> {
  readonly bindings: Table<string, PortBinding> = new Table()
  readonly #kernel: PortSecurityKernel
  readonly #attachments: AttachmentTable
  readonly #table: ManagedNftTable
  #links: readonly Link[] = []
  /** The bindings of the ports that `navstar-cni` has not named, by ifindex. */
  #foreignPorts = new Map<number, PortBinding>()

  constructor(kernel: PortSecurityKernel, attachments: AttachmentTable) {
    this.#kernel = kernel
    this.#attachments = attachments
    this.#table = new ManagedNftTable(kernel.nftables, PORT_SECURITY_TABLE)
  }

  invalidateTable(): void {
    this.#table.isStale = true
  }

  async observe(): Promise<void> {
    if (this.#table.isStale) await this.#table.read()
    this.#links = await this.#kernel.routes.links()
    await this.#bindForeignPorts(this.#table.elements)
  }

  plan(): readonly PortSecurityOperation[] {
    const { rows, isComplete } = this.#attachments.snapshot
    if (!isComplete) return []
    const indexes = new Map(this.#links.map(({ name, index }) => [name, index]))
    const bindings = [...rows.values()].filter(isFromCni).map((attachment) => {
      const name = portNameOf(attachment)
      return toBinding(attachment, { name, index: indexes.get(name), mac: attachment.mac })
    })
    const all = [...bindings, ...this.#foreignPorts.values()]
    syncRows(this.bindings, new Map(all.map((each) => [each.name, each])), true)
    // Creating and deleting a table is slow, so an empty table stays as long as a bridge exists.
    const isNeeded = all.length > 0 || (this.#table.exists && this.#bridges().size > 0)
    const elements = isNeeded ? buildPortSecurityElements(all) : undefined
    const bridges = isNeeded ? this.#bridges() : new Map()
    const masks = this.#links.flatMap(({ index, groupForwardMask: mask = 0 }) =>
      bridges.has(index) && (mask & FORWARD_LLDP) === 0
        ? [{ kind: 'setLink', index, groupForwardMask: mask | FORWARD_LLDP } as const]
        : [],
    )
    // Like the ports of `navstar-cni`, these need hairpin mode for a container to reach its own VIP.
    const hairpins = this.#links.flatMap(({ index, isHairpin }) =>
      this.#foreignPorts.has(index) && !isHairpin
        ? [{ kind: 'setLink', index, isHairpin: true } as const]
        : [],
    )
    return [...this.#table.plan(elements), ...masks, ...hairpins]
  }

  async apply(updates: readonly PortSecurityOperation[]): Promise<readonly NavstarError[]> {
    const { routes } = this.#kernel
    for (const update of updates) {
      if (update.kind === 'setLink') {
        assertApplied('configure a bridge or its port', await routes.applyRoutes([update]))
        this.#links = await routes.links()
      } else await this.#table.commit(update)
    }
    return []
  }

  async audit(): Promise<boolean> {
    this.invalidateTable()
    await this.observe()
    return this.plan().length === 0
  }

  #bridges(): ReadonlyMap<number | undefined, string> {
    const bridges = this.#links.filter(
      ({ kind, name }) => kind === 'bridge' && name.startsWith('m-'),
    )
    return new Map(bridges.map(({ index, name }) => [index, name]))
  }

  async #bindForeignPorts(programmed: NftElements): Promise<void> {
    const attachments = [...this.#attachments.snapshot.rows.values()]
    const ownNames = new Set(attachments.filter(isFromCni).map(portNameOf))
    const bridges = this.#bridges()
    const ports = this.#links.filter(
      ({ kind, name, masterIndex }) =>
        kind === 'veth' && bridges.has(masterIndex) && !ownNames.has(name),
    )
    const bound = new Map<number, PortBinding>()
    for (const port of ports) {
      const known = this.#foreignPorts.get(port.index)
      const binding = known?.name === port.name ? known : findPortBinding(programmed, port)
      if (binding !== undefined) bound.set(port.index, binding)
    }
    this.#foreignPorts = bound
    if (bound.size === ports.length) return
    const candidates = await this.#findUnboundContainers(attachments)
    for (const { name, index, masterIndex } of ports.filter((port) => !bound.has(port.index))) {
      const mac = candidates.size > 0 ? await this.#kernel.routes.vethPeerMac(index) : undefined
      const key = `${bridges.get(masterIndex)} ${mac}`
      const attachment = candidates.get(key)
      if (mac === undefined || attachment === undefined) continue
      bound.set(index, toBinding(attachment, { name, index, mac }))
      candidates.delete(key)
    }
  }

  /** Returns the containers that have no port yet, by the name of their bridge and their MAC. */
  async #findUnboundContainers(
    attachments: readonly Attachment[],
  ): Promise<Map<string, Attachment>> {
    const names = new Set(this.#links.map(({ name }) => name))
    const taken = new Set([...this.#foreignPorts.values()].flatMap(({ addresses }) => addresses))
    const candidates = new Map<string, Attachment>()
    for (const attachment of attachments) {
      const hasOwnPort = isFromCni(attachment) && names.has(portNameOf(attachment))
      if (hasOwnPort || attachment.attached.some(({ address }) => taken.has(address))) continue
      const mac = await findContainerMac(attachment)
      if (mac !== undefined)
        candidates.set(`${bridgeNameOf(attachment.network)} ${mac}`, attachment)
    }
    return candidates
  }
}

const portNames = new WeakMap<Attachment, string>()

/** Caches {@link hostVethNameOf}, because every round needs the names of all ports. */
function portNameOf(attachment: Attachment): string {
  const name = portNames.get(attachment) ?? hostVethNameOf(attachment)
  portNames.set(attachment, name)
  return name
}

function isFromCni({ runtime }: Attachment): boolean {
  return runtime === 'cni' || runtime === 'mesos'
}

function toBinding({ attached }: Attachment, port: Omit<PortBinding, 'addresses'>): PortBinding {
  return { ...port, addresses: attached.map(({ address }) => address) }
}

/** Returns the MAC address of a container's interface that `navstar-cni` has not created. */
async function findContainerMac(attachment: Attachment): Promise<Mac | undefined> {
  const { namespacePath, interfaceName } = attachment
  if (!isFromCni(attachment)) return attachment.mac
  if (!namespacePath) return undefined
  let namespace: NetNamespace | undefined
  try {
    namespace = await openNamespace(namespacePath)
    return (await namespace.routes.links()).find(({ name }) => name === interfaceName)?.mac
  } catch {
    return undefined // The container has stopped, and IPAM will release its addresses.
  } finally {
    namespace?.close()
  }
}
