/**
 * In-memory IPsec SAs and SPs. The contract suite runs against both this fake and the kernel.
 * Packets are not modelled.
 */
import type { KernelOutcome } from '../../src/kernel/operation.ts'
import {
  type EspPolicy,
  type EspSa,
  formatPolicySelector,
  formatSaId,
  type IpsecXfrmApi,
  type ObservedEspSa,
  type XfrmOperation,
} from '../../src/kernel/xfrm.ts'
import { type ErrnoName, toOperationResult } from './errno.ts'

export class FakeXfrm implements IpsecXfrmApi {
  readonly #states = new Map<string, ObservedEspSa>()
  readonly #policies = new Map<string, EspPolicy>()
  readonly #hasEsp: boolean
  /** Every SA that was ever added, in order. */
  readonly made: EspSa[] = []

  constructor({ hasEsp = true }: { readonly hasEsp?: boolean } = {}) {
    this.#hasEsp = hasEsp
  }

  async states(requestId: number): Promise<readonly ObservedEspSa[]> {
    return [...this.#states.values()].filter((state) => state.requestId === requestId)
  }

  async policies(port: number): Promise<readonly EspPolicy[]> {
    return [...this.#policies.values()].filter((policy) => policy.port === port)
  }

  async apply(operations: readonly XfrmOperation[]): Promise<readonly KernelOutcome[]> {
    return operations.map((operation) => toOperationResult(this.#applyOne(operation)))
  }

  /** Deletes all SAs, as `ip xfrm state flush` does. */
  flushStates(): void {
    this.#states.clear()
  }

  #applyOne(operation: XfrmOperation): ErrnoName | undefined {
    if ('state' in operation) {
      const { kind, state } = operation
      const key = formatSaId(state)
      if (kind === 'deleteState') return this.#states.delete(key) ? undefined : 'ESRCH'
      if (!this.#hasEsp) return 'EPROTONOSUPPORT'
      if (this.#states.has(key)) return 'EEXIST'
      this.made.push(state)
      this.#states.set(key, { ...state, packets: 0 })
      return undefined
    }
    const { kind, policy } = operation
    const key = formatPolicySelector(policy)
    if (kind === 'deletePolicy') return this.#policies.delete(key) ? undefined : 'ENOENT'
    if (kind === 'addPolicy' && this.#policies.has(key)) return 'EEXIST'
    this.#policies.set(key, policy)
    return undefined
  }
}
