/** Collects the steps and causes of one connection test. */
import type { Clock } from '../base/clock.ts'
import type { ConnectCause, ConnectReport, ConnectStep } from '../model/connect-view.ts'

/** A cause, before it is known whether it prevents the connection. */
export type Finding = Omit<ConnectCause, 'isWarning'>

/** More causes of one kind add length, but no information. */
const MAX_CAUSES_PER_CODE = 3

export class ReportBuilder {
  readonly #clock: Clock
  readonly #steps: ConnectStep[] = []
  readonly #causes: ConnectCause[] = []
  #stepStartMs: number
  /** While set, failures are recorded as warnings. */
  isLenient = false

  constructor(clock: Clock) {
    this.#clock = clock
    this.#stepStartMs = clock.nowMs()
  }

  /** Adds a step. Its duration defaults to the time since the previous one. */
  step(
    kind: ConnectStep['kind'],
    state: ConnectStep['state'],
    text: string,
    durationMs?: number,
  ): void {
    const nowMs = this.#clock.nowMs()
    this.#steps.push({
      kind,
      state: state === 'failed' && this.isLenient ? 'warning' : state,
      text,
      durationMs: Math.round((durationMs ?? nowMs - this.#stepStartMs) * 100) / 100,
    })
    this.#stepStartMs = nowMs
  }

  /** Adds a cause that prevents connections. */
  fail(finding: Finding): void {
    this.#add({ ...finding, isWarning: this.isLenient })
  }

  /** Adds a fault that does not prevent the connection. */
  warn(finding: Finding): void {
    this.#add({ ...finding, isWarning: true })
  }

  #add(cause: ConnectCause): void {
    const alike = this.#causes.filter(
      ({ code, isWarning }) => code === cause.code && (cause.isWarning || !isWarning),
    )
    if (alike.length < MAX_CAUSES_PER_CODE && !alike.some(({ fix }) => fix === cause.fix))
      this.#causes.push(cause)
  }

  get hasFailed(): boolean {
    return this.#causes.some(({ isWarning }) => !isWarning)
  }

  build(): ConnectReport {
    return {
      isSuccess: !this.hasFailed,
      steps: this.#steps,
      causes: this.#causes.toSorted((left, right) => +left.isWarning - +right.isWarning),
    }
  }
}
