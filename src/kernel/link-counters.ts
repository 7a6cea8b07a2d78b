/**
 * How many packets the links of this process' network namespace have sent.
 *
 * **Source:** proc_net(5), `/proc/net/dev`; Linux `net/core/net-procfs.c` (dev_seq_printf_stats)
 */
import { readFileSync } from 'node:fs'

/** The name, eight columns of what was received, bytes sent, packets sent. */
const LINE = /^ *(\S+): *(?:\d+ +){9}(\d+)/gm

/** By the link's name, without loopback, e.g. `eth0` → 1204. @throws Error when `/proc` cannot be read */
export function sentPackets(): ReadonlyMap<string, number> {
  const counts = new Map<string, number>()
  for (const [, link = '', count] of readFileSync('/proc/net/dev', 'utf8').matchAll(LINE)) {
    if (link !== 'lo') counts.set(link, Number(count))
  }
  return counts
}
