import { loadAddon } from './native.ts'

/**
 * Sends a notification to systemd, if this process runs as a service of `Type=notify`.
 *
 * @throws Error if the message cannot be sent; NavstarError `NATIVE_MISSING`
 *
 * **Source:** sd_notify(3)
 */
export function notifySystemd(assignment: 'READY=1' | 'WATCHDOG=1' | `STATUS=${string}`): void {
  loadAddon().notifySystemd(assignment.replaceAll('\n', ' '))
}
