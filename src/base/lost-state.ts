/**
 * The rule for lost state files (ADR 20): if saved state is missing and the kernel has VIPs or tunnels
 * of an earlier daemon, nothing is deleted until the source or a complete peer answers, or an operator
 * confirms. A component follows the rule by leaving its table incomplete.
 */

/** `empty-host`: the host is new or has rebooted. `confirmed`: an operator ran `navstar host prune`. */
type Release = 'empty-host' | 'confirmed'

export class LostState {
  readonly #release = Promise.withResolvers<Release>()
  readonly #missing = new Map<string, () => boolean>()
  #isReleased = false

  /** Resolves when all waits end without an answer. */
  get whenReleased(): Promise<Release> {
    return this.#release.promise
  }

  /**
   * Registers state that may be missing, and returns a function that is true while deletions must wait.
   *
   * @param subject describes the state to operators, as in `the tasks of docker`
   * @param isMissing returns false if the state was saved, or once an answer has replaced it
   */
  watch(subject: string, isMissing: () => boolean): () => boolean {
    this.#missing.set(subject, isMissing)
    return () => !this.#isReleased && isMissing()
  }

  /** Returns the subjects for which deletions wait. */
  list(): readonly string[] {
    if (this.#isReleased) return []
    return [...this.#missing].filter(([, isMissing]) => isMissing()).map(([subject]) => subject)
  }

  /** Ends all waits, and returns their subjects. */
  release(reason: Release): readonly string[] {
    const subjects = this.list()
    this.#isReleased = true
    this.#release.resolve(reason)
    return subjects
  }
}
