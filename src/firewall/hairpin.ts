/**
 * Lets a container on a bridge of Docker or Podman reach itself through a VIP.
 *
 * Such a connection is translated to the container's own address. With br_netfilter, the bridge must
 * then send the packet back through the port on which it arrived, which requires hairpin mode. Docker
 * enables that mode only if its userland proxy is off. This file enables it on the veth ports of each
 * bridge that has a backend. The setting disappears with the port, so there is nothing to remove.
 */

import type { DaemonContext } from '../base/context.ts'
import type { NavstarError } from '../base/errors.ts'
import { createReconciler, type Reconcilable } from '../base/reconciler.ts'
import type { NetNamespace } from '../kernel/namespace.ts'
import { toKernelError } from '../kernel/operation.ts'
import type { Link, LinkAddress, LinkOperation } from '../kernel/routes.ts'
import { cidrContains, parseCidr } from '../model/cidr.ts'
import type { ServiceAddress } from '../model/vip.ts'

const MAX_BACKOFF_MS = 30_000

/** Starts the loop. Call the returned function when the result of `listBackends` may have changed. */
export function startHairpinMode(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'health' | 'scope'>,
  kernel: Pick<NetNamespace, 'routes'>,
  listBackends: () => readonly ServiceAddress[],
): () => void {
  const loop = createReconciler(ctx, new HairpinSync(kernel, listBackends), {
    maxBackoffMs: MAX_BACKOFF_MS,
    code: 'HAIRPIN_SYNC_FAILED',
  })
  loop.start(ctx.scope)
  return () => loop.refresh()
}

class HairpinSync implements Reconcilable<LinkOperation> {
  readonly #kernel: Pick<NetNamespace, 'routes'>
  readonly #listBackends: () => readonly ServiceAddress[]
  #links: readonly Link[] = []
  #addresses: readonly LinkAddress[] = []

  constructor(kernel: Pick<NetNamespace, 'routes'>, listBackends: () => readonly ServiceAddress[]) {
    this.#kernel = kernel
    this.#listBackends = listBackends
  }

  async observe(): Promise<void> {
    const isNeeded = this.#listBackends().length > 0
    this.#links = isNeeded ? await this.#kernel.routes.links() : []
    this.#addresses = isNeeded ? await this.#kernel.routes.addresses() : []
  }

  plan(): readonly LinkOperation[] {
    const backends = this.#listBackends()
    const gateways = this.#addresses.filter(({ address, prefixLength }) => {
      const subnet = parseCidr(`${address}/${prefixLength}`)
      return subnet && backends.some((backend) => cidrContains(subnet, backend.address))
    })
    const bridges = new Set<number | undefined>(gateways.map(({ linkIndex }) => linkIndex))
    return this.#links
      .filter(
        ({ kind, masterIndex, isHairpin }) =>
          kind === 'veth' && bridges.has(masterIndex) && !isHairpin,
      )
      .map(({ index }) => ({ kind: 'setLink', index, isHairpin: true }))
  }

  /** A port that has just been removed is no failure. */
  async apply(operations: readonly LinkOperation[]): Promise<readonly NavstarError[]> {
    const outcomes = await this.#kernel.routes.applyRoutes(operations)
    this.#links = []
    return outcomes
      .filter(({ errno, name }) => errno !== 0 && name !== 'ENODEV')
      .map((outcome) => toKernelError('enable hairpin mode', outcome))
  }
}
