/**
 * Probes a service when another host reports that nearly all of its connections to it fail. The
 * result distinguishes an outage of the service from a network problem of the reporting host.
 */
import type { MonitorL4lb } from '../inputs.ts'
import type { Inventory } from './inventory.ts'

/**
 * If a host reports that at least this percentage of its connections to a service fail, this node
 * tries to connect to the service's backends to confirm the outage.
 */
export const OUTAGE_PERCENT = 90
const MAX_SERVICES = 20
const MAX_BACKENDS = 3

/**
 * Confirms reported outages by opening TCP connections to the services' backends. Each round tests
 * up to 20 services, and up to three backends per service.
 */
export class ServiceProber {
  /** The ids of the services for which all TCP test connections failed in the latest round. */
  failed: ReadonlySet<string> = new Set()
  readonly #inventory: Inventory
  readonly #l4lb: MonitorL4lb

  constructor(inventory: Inventory, l4lb: MonitorL4lb) {
    this.#inventory = inventory
    this.#l4lb = l4lb
  }

  /**
   * Opens test connections to the services that other hosts report as failing. Stores in `failed`
   * the services for which every test connection failed.
   */
  async probe(): Promise<void> {
    const severe = this.#inventory
      .serviceReports()
      .filter(({ percent }) => percent >= OUTAGE_PERCENT)
    const ids = [...new Set(severe.map(({ service }) => service))].slice(0, MAX_SERVICES)
    const failures = await Promise.all(ids.map((id) => this.#fails(id)))
    this.failed = new Set(ids.filter((_, index) => failures[index]))
  }

  async #fails(id: string): Promise<boolean> {
    const records = [...(this.#inventory.services.get(id)?.records ?? [])]
    const active = records.filter(({ weight, protocol }) => weight > 0 && protocol === 'tcp')
    const ipv4 = active.filter(({ address }) => !address.includes(':'))
    const targets = (ipv4.length > 0 ? ipv4 : active).slice(0, MAX_BACKENDS)
    const results = await Promise.allSettled(
      targets.map((each) => this.#l4lb.isAccepting(each.local ?? each)),
    )
    // A local error, such as running out of sockets, does not count as a failure of the backend.
    return results.length > 0 && results.every((each) => each.status === 'fulfilled' && !each.value)
  }
}
