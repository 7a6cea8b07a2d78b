/**
 * How many packets the links of this process' network namespace have sent, and how many datagrams its programs have read.
 *
 * **Source:** proc_net(5), `/proc/net/dev`; Linux `net/core/net-procfs.c` (dev_seq_printf_stats), `net/ipv4/proc.c`, `net/ipv6/proc.c`
 */
import { existsSync, readFileSync } from 'node:fs'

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

/** Over IPv4 and IPv6, loopback included. @throws Error when `/proc` cannot be read */
export function receivedDatagrams(): number {
  const countIn = (path: string, line: RegExp) =>
    Number(line.exec(readFileSync(path, 'utf8'))?.[1] ?? 0)
  const hasIpv6 = existsSync('/proc/net/snmp6')
  const ofIpv6 = hasIpv6 ? countIn('/proc/net/snmp6', /^Udp6InDatagrams\s+(\d+)/m) : 0
  return countIn('/proc/net/snmp', /^Udp: (\d+)/m) + ofIpv6
}
