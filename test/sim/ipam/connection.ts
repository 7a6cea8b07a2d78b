/**
 * The simulated connection between a daemon and the store. It delays, loses and reorders requests,
 * and can be cut.
 */

import type { VersionedValue } from '../../../src/overlay/store/store.ts'
import type { StoreRequest, StoreResponse } from '../../../src/overlay/subnets/schema.ts'
import type { MemoryTree } from '../../overlay/memory-store.ts'

type Listener = (response: StoreResponse) => void

interface PendingRequest {
  readonly request: StoreRequest
  readonly onResponse: Listener
  /** The store's result. Undefined until the store has received the request. */
  done?: { readonly claim: VersionedValue | undefined }
}

const RETRY_MS = 100

/** The store requests in flight during one run of a daemon. */
export class StoreConnection {
  readonly #tree: MemoryTree
  #pending: PendingRequest[] = []
  /** Requests that their sender considers failed, but that may still reach the store. */
  #abandoned: StoreRequest[] = []
  readonly #isEmbedded: boolean
  isCut = false

  constructor(tree: MemoryTree, isEmbedded: boolean) {
    this.#isEmbedded = isEmbedded
    this.#tree = tree
  }

  get count(): number {
    return this.#pending.length
  }

  send(request: StoreRequest, onResponse: Listener): void {
    this.#pending.push({ request, onResponse })
  }

  /** Executes the n-th request in the store. */
  serve(which: number): void {
    const pending = this.#pending[which % this.#pending.length]
    if (pending === undefined || pending.done !== undefined || this.isCut) return
    // The store guarantees that a read sees the final outcome of all earlier requests.
    // ZooKeeper applies them first. The embedded store rejects them by their sequence numbers.
    if (this.#isEmbedded) this.forget()
    while (this.#abandoned.length > 0) this.deliverLate()
    pending.done = { claim: this.#tree.execute(pending.request) }
  }

  /** Delivers the response to the n-th request, if the store has executed it. */
  deliver(which: number): void {
    const pending = this.#pending[which % this.#pending.length]
    if (pending?.done === undefined || this.isCut) return
    this.#pending = this.#pending.filter((other) => other !== pending)
    pending.onResponse({ kind: 'done', claim: pending.done.claim })
  }

  /** Loses the n-th request or its response. The sender cannot distinguish the two. */
  lose(which: number): void {
    const pending = this.#pending[which % this.#pending.length]
    if (pending === undefined) return
    this.#pending = this.#pending.filter((other) => other !== pending)
    if (pending.done === undefined) this.#abandoned.push(pending.request)
    pending.onResponse({ kind: 'failed', retryMs: RETRY_MS, isOutage: this.#isEmbedded })
  }

  /** Lets the oldest abandoned request reach the store. */
  deliverLate(): void {
    const request = this.#abandoned.shift()
    if (request !== undefined && !this.isCut) this.#tree.execute(request)
  }

  /** Abandons all requests because the sender died. They may still reach the store. */
  end(): void {
    this.#abandoned.push(
      ...this.#pending.filter(({ done }) => done === undefined).map(({ request }) => request),
    )
    this.#pending = []
  }

  /** Discards the abandoned requests, once too much time has passed for them to arrive. */
  forget(): void {
    this.#abandoned = []
  }

  /** Completes all requests, or fails them while the connection is cut. */
  settle(): void {
    for (let left = 1000; left > 0 && this.#pending.length > 0; left--) {
      if (this.isCut) this.lose(0)
      else {
        this.serve(0)
        this.deliver(0)
      }
    }
  }
}
