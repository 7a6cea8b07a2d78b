/**
 * Reads packet counters and mount points from `/proc`, and mounts the BPF file system if needed.
 * The counters are those of this process's network namespace.
 *
 * **Source:** proc_net(5), `/proc/net/dev`; Linux `net/core/net-procfs.c` (dev_seq_printf_stats),
 * `net/ipv4/proc.c`, `net/ipv6/proc.c`
 */

import { execFile } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { promisify } from 'node:util'
import type { Cidr } from '../model/cidr.ts'
import { isIpv4 } from '../model/ip.ts'

/** A line of `/proc/net/dev`: device name, eight receive columns, bytes sent, packets sent. */
const LINE = /^ *(\S+): *(?:\d+ +){9}(\d+)/gm

/**
 * Returns the number of packets sent by each link except loopback, by link name.
 *
 * @throws Error if `/proc` cannot be read
 */
export function readSentPacketCounts(): ReadonlyMap<string, number> {
  const counts = new Map<string, number>()
  for (const [, link = '', count] of readFileSync('/proc/net/dev', 'utf8').matchAll(LINE)) {
    if (link !== 'lo') counts.set(link, Number(count))
  }
  return counts
}

/** Reads the sysctl `route_localnet`. Returns false if the link does not exist. */
export function routesLoopbackAddresses(link: string): boolean {
  try {
    return Number(readFileSync(`/proc/sys/net/ipv4/conf/${link}/route_localnet`, 'utf8')) === 1
  } catch {
    return false
  }
}

/**
 * False if the kernel was built without IPv6 or booted with `ipv6.disable=1`. The sysctl `disable_ipv6`
 * does not count, because it applies per link and navstar clears it on its own links.
 */
export function kernelHasIpv6(): boolean {
  return existsSync('/proc/net/snmp6')
}

/** The errors of `/proc/PID` and its namespaces if the process has ended, is a zombie, or is not ours to read. */
export const PROCESS_UNAVAILABLE = ['ENOENT', 'ESRCH', 'EINVAL', 'EACCES', 'EPERM'] as const

/** True if the kernel has the prefix's address family. */
export function isUsablePrefix({ base }: Cidr): boolean {
  return isIpv4(base) || kernelHasIpv6()
}

/** True if a link with a matching name has a permanent IPv4 neighbour entry. */
export function hasPermanentNeighbours(linkName: RegExp): boolean {
  // The columns are the address, hardware type, flags, hardware address, mask and device. The flags
  // 0x6 are ATF_COM and ATF_PERM.
  const rows = readFileSync('/proc/net/arp', 'utf8')
    .split('\n')
    .map((line) => line.split(/ +/))
  return rows.some(([, , flags, , , link = '']) => flags === '0x6' && linkName.test(link))
}

/**
 * Returns the number of UDP datagrams that processes have read, over IPv4, IPv6 and loopback.
 *
 * @throws Error if `/proc` cannot be read
 */
export function readReceivedDatagramCount(): number {
  const countIn = (path: string, line: RegExp) =>
    Number(line.exec(readFileSync(path, 'utf8'))?.[1] ?? 0)
  const ipv6Count = kernelHasIpv6() ? countIn('/proc/net/snmp6', /^Udp6InDatagrams\s+(\d+)/m) : 0
  return countIn('/proc/net/snmp', /^Udp: (\d+)/m) + ipv6Count
}

/**
 * Returns the cgroup2 mount point, or undefined if there is none. It is usually `/sys/fs/cgroup`,
 * or `/sys/fs/cgroup/unified` on hosts that also use cgroup v1.
 *
 * **Source:** proc(5), `/proc/[pid]/mountinfo`
 */
export async function findCgroupRoot(): Promise<string | undefined> {
  return (await listMountPoints('cgroup2'))[0]
}

/** The directory on which systemd mounts the BPF file system. */
const BPF_MOUNT = '/sys/fs/bpf'

/**
 * Returns the mount point of a BPF file system, or undefined if there is none. Of several, the one
 * that contains `path` is returned, or else the first.
 */
export async function findBpfMount(path: string = BPF_MOUNT): Promise<string | undefined> {
  const mounts = await listMountPoints('bpf')
  return mounts.find((mount) => `${path}/`.startsWith(`${mount}/`)) ?? mounts[0]
}

async function listMountPoints(fileSystem: string): Promise<readonly string[]> {
  const lines = (await readFile('/proc/self/mountinfo', 'utf8')).split('\n')
  return lines.flatMap((line) => {
    const [before = '', after = ''] = line.split(' - ')
    return after.split(' ')[0] === fileSystem ? (before.split(' ')[4] ?? []) : []
  })
}

/**
 * Mounts a BPF file system on `/sys/fs/bpf` unless it is already mounted, which systemd normally
 * does at boot. A file lock keeps concurrent callers from mounting it twice, because a second mount
 * would hide the BPF objects pinned in the first.
 */
export async function ensureBpfMount(): Promise<void> {
  if ((await findBpfMount()) === BPF_MOUNT) return
  const mount = 'mountpoint -q /sys/fs/bpf || mount -t bpf bpf /sys/fs/bpf'
  await promisify(execFile)('flock', ['/sys/fs', 'sh', '-c', mount])
}
