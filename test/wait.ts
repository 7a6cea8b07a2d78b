import { vi } from 'vitest'
import { UNIT_POLL_OPTIONS } from '../dev/suites.ts'

/**
 * Repeats `check` until it does not throw. Use this or `expect.poll` instead of `vi.waitFor`, whose
 * default timeout of 1 s cannot be configured.
 */
export function waitFor<T>(check: () => T | Promise<T>): Promise<T> {
  return vi.waitFor(check, UNIT_POLL_OPTIONS)
}
