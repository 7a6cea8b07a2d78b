/**
 * Loopback addresses that belong to this process.
 *
 * All processes share the ports of 127.0.0.1, so another test can take a port as soon as it is
 * closed. A test that restarts a server, or expects a refusal, therefore listens on one of these.
 */
import type { Ip } from '../src/model/ip.ts'

/** A PID has at most 22 bits, which leaves two bits of 127.0.0.0/8. **Source:** proc_sys_kernel(5) */
function ownAddress(index: 1 | 2 | 3): Ip {
  const host = (index << 22) | process.pid
  return `127.${host >> 16}.${(host >> 8) & 0xff}.${host & 0xff}` as Ip
}

export const LOOPBACK: Ip = ownAddress(1)
export const SECOND_LOOPBACK: Ip = ownAddress(2)
export const THIRD_LOOPBACK: Ip = ownAddress(3)
