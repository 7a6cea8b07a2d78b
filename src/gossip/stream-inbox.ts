/**
 * Holds the gossip messages that arrive over TCP while Node.js's thread pool verifies their
 * signatures. A joining node verifies two signatures for each member of the cluster, which would
 * otherwise take a sixth of its main thread's time.
 *
 * This is only an optimisation. The gossip engine still asks the signer about each message, and the
 * signer verifies on the spot any signature that it has not already found valid.
 */
import type { Scope } from '../base/scope.ts'
import type { Message } from './wire/messages.ts'

/** A TCP frame with fewer messages, such as a ping, is not worth a detour to the thread pool. */
const MIN_MESSAGES = 4
/** The signatures of this many frames are verified at a time. */
const FRAMES_IN_VERIFICATION = 2
/** If more frames than this are waiting, the oldest is delivered at once, which limits memory use. */
const MAX_WAITING_FRAMES = 64

interface WaitingFrame {
  readonly messages: readonly Message[]
  readonly deliver: () => void
  verification?: Promise<unknown>
}

/** Delivers TCP frames in their order of arrival, after verifying their signatures in parallel. */
export class StreamInbox {
  readonly #scope: Scope
  readonly #verify: (message: Message) => Promise<void> | undefined
  readonly #waiting: WaitingFrame[] = []
  #isRunning = false

  /** @param verify starts to verify a message's signature, if it has one; must not reject */
  constructor(scope: Scope, verify: (message: Message) => Promise<void> | undefined) {
    this.#scope = scope
    this.#verify = verify
  }

  /**
   * Calls `deliver` after all earlier frames have been delivered. Frames that are still waiting
   * when the scope closes are dropped.
   *
   * @param isJoining true while this node is downloading the cluster's state
   */
  add(messages: readonly Message[], isJoining: boolean, deliver: () => void): void {
    if (this.#waiting.length === 0 && !(isJoining && messages.length >= MIN_MESSAGES)) {
      deliver()
      return
    }
    this.#waiting.push({ messages, deliver })
    if (this.#waiting.length > MAX_WAITING_FRAMES) this.#waiting.shift()?.deliver()
    this.#startVerifications()
    if (this.#isRunning) return
    this.#isRunning = true
    this.#scope.run((signal) => this.#run(signal))
  }

  #startVerifications(): void {
    for (const frame of this.#waiting.slice(0, FRAMES_IN_VERIFICATION))
      frame.verification ??= Promise.all(frame.messages.map((message) => this.#verify(message)))
  }

  async #run(signal: AbortSignal): Promise<void> {
    for (let [oldest] = this.#waiting; oldest !== undefined; [oldest] = this.#waiting) {
      await oldest.verification
      if (signal.aborted) return
      if (oldest !== this.#waiting[0]) continue
      this.#waiting.shift()
      this.#startVerifications()
      oldest.deliver()
    }
    this.#isRunning = false
  }
}
