/** A daemon's start alone can take half a minute while other suites keep a slow machine busy. */
export const POLL_OPTIONS = { timeout: 90_000, interval: 500 } as const
