/**
 * Tests the tunnels with real TCP connections. Some NICs compute wrong checksums for packets inside
 * VXLAN, which breaks all traffic except ping. When a peer responds on the underlay but not through
 * the tunnel, the probe retries with checksum offload disabled, and leaves it disabled if the
 * tunnel works only that way.
 */

import { Wakeup } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { runLoop } from '../../base/health.ts'
import type { Ip } from '../../model/ip.ts'
import { type TunnelPeer, WIREGUARD_PORT } from '../../model/network.ts'
import type { NodeId } from '../../model/node.ts'
import { VXLAN_DEVICE } from './devices.ts'

type ProbeContext = Pick<DaemonContext, 'clock' | 'random' | 'log'>

interface ProbeDependencies {
  /** Returns the peers for which tunnel routes are installed in the kernel. */
  readonly peers: () => readonly TunnelPeer[]
  /** Returns true if the host responds to a TCP connection attempt, even with a reset. */
  readonly isAnswering: (address: Ip) => Promise<boolean>
  /** Reads a link's checksum offload setting, or sets it if `change` is given. */
  readonly checksumOffload: (link: string, change?: boolean) => Promise<boolean>
}

const INTERVAL_MS = 30_000
/**
 * The interval while a problem is reported, so that it ends soon after its cause. It is also the delay
 * after a change of the host's firewall, in which a reload usually completes.
 */
const RETRY_MS = 3000
/** The interval between probe attempts while this node has no peers yet. */
const FIRST_INTERVAL_MS = 1_000

const { name: DEVICE, port: PORT } = VXLAN_DEVICE

/**
 * Tests the VXLAN tunnel to one random peer every 30 seconds with a TCP connection. This detects
 * blocked tunnels, and NICs whose checksum offload corrupts VXLAN packets. A change of the host's
 * firewall also causes a test, unless it is in legacy iptables or in `nat`, `mangle` or `raw`.
 */
export class PathProbe {
  readonly #ctx: ProbeContext
  readonly #deps: ProbeDependencies
  readonly #unreachable = new Set<NodeId>()
  readonly #firewallChange = new Wakeup()
  /** The failed probes since the last time that no peer was unreachable. */
  #failures = 0
  #isOffloadBroken = false

  constructor(ctx: ProbeContext, deps: ProbeDependencies) {
    this.#ctx = ctx
    this.#deps = deps
  }

  /** The peers that responded on the underlay but not through the tunnel at their last probe. */
  get unreachable(): ReadonlySet<NodeId> {
    return this.#unreachable
  }

  start(ctx: Pick<DaemonContext, 'clock' | 'scope' | 'health'>): void {
    let hadPeers = false
    const limit = { clock: ctx.clock, timeoutMs: INTERVAL_MS - RETRY_MS }
    const pause = async (signal: AbortSignal, failures: number) => {
      if (hadPeers && failures + this.#unreachable.size === 0)
        await this.#firewallChange.wait({ signal, limit })
      await ctx.clock.sleep(hadPeers ? RETRY_MS : FIRST_INTERVAL_MS, { signal })
    }
    runLoop(ctx, { code: 'HOST_READ_FAILED', subject: 'tunnel probe', pause }, async () => {
      const before = this.#unreachable.size
      hadPeers = this.#deps.peers().length > 0
      await this.probeOnce()
      if (this.#unreachable.size !== before) ctx.health.notify()
    })
  }

  /** Schedules an early probe, because the change may have closed the tunnel's port. */
  onFirewallChange(): void {
    this.#firewallChange.wake()
  }

  /** Probes a random peer, and also one peer whose last probe failed. */
  async probeOnce(): Promise<void> {
    const { random } = this.#ctx
    const { peers, checksumOffload } = this.#deps
    const all = peers()
    // A recreated VXLAN device has checksum offload enabled again, so disable it if it is known to
    // be faulty.
    if (this.#isOffloadBroken && (await checksumOffload(DEVICE)))
      await checksumOffload(DEVICE, false)
    const [again] = all.filter(({ node }) => this.#unreachable.has(node))
    for (const node of this.#unreachable)
      if (!all.some((peer) => peer.node === node)) this.#unreachable.delete(node)
    const picked = all[Math.floor(random.next() * all.length)]
    for (const peer of new Set([picked, again])) if (peer !== undefined) await this.#probe(peer)
  }

  async #probe({ node, nodeIp, address }: TunnelPeer): Promise<void> {
    const { isAnswering } = this.#deps
    if (await isAnswering(address)) {
      this.#unreachable.delete(node)
      return
    }
    // A tunnel failure counts only if the peer responds on the underlay and a second probe through
    // the tunnel also fails. Gossip handles peers that are unreachable on the underlay.
    if (!(await isAnswering(nodeIp)) || (await isAnswering(address))) return
    this.#failures = this.#unreachable.size > 0 ? this.#failures + 1 : 1
    // Another fault, such as a peer that is still starting, can hide a bad NIC from the first attempt.
    // Each attempt slows the other tunnels, so the interval doubles.
    const isDue = !this.#unreachable.has(node) || Number.isInteger(Math.log2(this.#failures))
    if ((isDue && (await this.#tryWithoutOffload(address))) || this.#unreachable.has(node)) return
    this.#unreachable.add(node)
    this.#ctx.log.warn('peer responds on the underlay but not through the VXLAN tunnel', {
      node,
      address: nodeIp,
      hint: `Do firewalls between the nodes let UDP ports ${PORT} and ${WIREGUARD_PORT} pass, and those on the node its address ${address}?`,
    })
  }

  /**
   * Disables checksum offload on the VXLAN device and probes the peer through the tunnel again.
   * Offload stays disabled only if the peer then responds, and fails again with it: an outage may have
   * ended meanwhile. Returns true if the tunnel works now.
   */
  async #tryWithoutOffload(address: Ip): Promise<boolean> {
    const { isAnswering, checksumOffload } = this.#deps
    if (!(await checksumOffload(DEVICE))) return false
    await checksumOffload(DEVICE, false)
    const worksWithout = await isAnswering(address)
    await checksumOffload(DEVICE, true)
    this.#isOffloadBroken = worksWithout && !(await isAnswering(address))
    if (this.#isOffloadBroken) {
      await checksumOffload(DEVICE, false)
      this.#ctx.log.warn('disabled VXLAN checksum offload: NIC produces bad checksums', {
        link: DEVICE,
      })
    }
    return worksWithout
  }
}
