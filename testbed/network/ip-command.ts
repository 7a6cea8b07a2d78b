/** Creates network namespaces, sets their sysctls, and runs `ip -batch` commands. */
import { execCommand } from '../../src/base/exec.ts'

/** Creates named network namespaces whose loopback link is up. */
export async function addNamespaces(...names: readonly string[]): Promise<void> {
  await ipBatch(names.map((name) => `netns add ${name}`))
  for (const name of names) await ipIn(name, ['link set lo up'])
}

/**
 * Runs `ip -batch` lines in a namespace. Lines that start with `-6 ` run last, in a second batch.
 */
export async function ipIn(namespace: string, lines: readonly string[]): Promise<void> {
  const lines4 = lines.filter((line) => !line.startsWith('-6 '))
  const lines6 = lines.filter((line) => line.startsWith('-6 ')).map((line) => line.slice(3))
  if (lines4.length > 0) await ipBatch(lines4, ['-n', namespace])
  if (lines6.length > 0) await ipBatch(lines6, ['-6', '-n', namespace])
}

/** Returns a shell here-document that runs `ip -batch` lines in a namespace. */
export function ipLines(namespace: string, lines: readonly string[]): readonly string[] {
  return [`ip -n ${namespace} -batch - <<END`, ...lines, 'END']
}

/**
 * Enables forwarding, and disables duplicate address detection, router advertisements and the ICMP
 * rate limit (by default one error per second per client).
 */
const SYSCTL_SCRIPT = [
  'cd /proc/sys/net',
  'echo 1 > ipv4/ip_forward',
  'echo 1 > ipv6/conf/all/forwarding',
  'echo 0 > ipv6/conf/default/accept_dad',
  'echo 0 > ipv6/conf/all/accept_dad',
  'echo 0 > ipv6/conf/default/accept_ra',
  'echo 0 > ipv4/icmp_ratelimit',
  'echo 0 > ipv6/icmp/ratelimit',
].join(' && ')

/** Returns the shell command that sets the sysctls of a new namespace. */
export function sysctlCommand(namespace: string): string {
  return `nsenter --net=/run/netns/${namespace} sh -ec '${SYSCTL_SCRIPT}'`
}

/** Sets the sysctls of a new namespace. */
export async function setSysctls(namespace: string): Promise<void> {
  await execCommand('sh', ['-ec', sysctlCommand(namespace)])
}

/**
 * Deletes network namespaces. Errors are ignored, because another clean-up may run concurrently.
 */
export async function removeNamespaces(names: readonly string[]): Promise<void> {
  if (names.length === 0) return
  const lines = names.map((name) => `netns delete ${name}\n`)
  await execCommand('ip', ['-force', '-batch', '-'], lines.join('')).catch(() => undefined)
}

/** @param options arguments that precede `-batch`, e.g. `-n NAMESPACE` */
export async function ipBatch(
  lines: readonly string[],
  options: readonly string[] = [],
): Promise<void> {
  await execCommand('ip', [...options, '-batch', '-'], `${lines.join('\n')}\n`)
}
