/** A broken invariant, which ends the run. */
export class Violation extends Error {
  /** The name of the invariant in `docs/design/gossip.md`. */
  readonly invariant: string

  constructor(invariant: string, message: string) {
    super(`${invariant}: ${message}`)
    this.name = 'Violation'
    this.invariant = invariant
  }
}
