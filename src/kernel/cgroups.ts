/**
 * Translates the cgroup ids and network namespace cookies that BPF programs record into cgroup paths
 * and IP addresses. The kernel has no lookup by these numbers that the daemon may use, so both
 * functions search, within limits. Whatever disappears during a search is skipped.
 *
 * **Source:** Linux `include/linux/kernfs.h` (a cgroup's id is the inode number of its directory)
 */
import { readdirSync, readFileSync, readlinkSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { ignoreError } from '../base/errors.ts'
import { forEachYielding } from '../base/time-slice.ts'
import type { Ip } from '../model/ip.ts'
import { openNamespace } from './namespace.ts'
import { PROCESS_UNAVAILABLE } from './procfs.ts'

const MAX_CGROUPS = 20_000
const MAX_PROCESSES = 10_000

/**
 * Returns the paths below `root`, such as `/system.slice`, of the cgroups with these ids. The search
 * is breadth-first, so a tenant's deep hierarchy does not hide the cgroups of other tenants.
 */
export async function findCgroupPaths(
  root: string,
  ids: ReadonlySet<bigint>,
): Promise<ReadonlyMap<bigint, string>> {
  const found = new Map<bigint, string>()
  const queue = ['/']
  await forEachYielding(queue, (path) => {
    if (found.size === ids.size) return
    const directory = join(root, path)
    const id = unlessGone(() => statSync(directory, { bigint: true }).ino)
    if (id !== undefined && ids.has(id)) found.set(id, path)
    for (const entry of unlessGone(() => readdirSync(directory, { withFileTypes: true })) ?? []) {
      if (entry.isDirectory() && queue.length < MAX_CGROUPS) queue.push(join(path, entry.name))
    }
  })
  return found
}

/** Returns one `/proc` path for each network namespace that has a process of the cgroup. */
export async function listNamespacesOfCgroup(directory: string): Promise<readonly string[]> {
  const text = unlessGone(() => readFileSync(join(directory, 'cgroup.procs'), 'utf8')) ?? ''
  const paths = new Map<string, string>()
  await forEachYielding(text.split('\n', MAX_PROCESSES), (pid) => {
    const path = `/proc/${pid}/ns/net`
    const inode = pid === '' ? undefined : unlessGone(() => readlinkSync(path))
    if (inode !== undefined && !paths.has(inode)) paths.set(inode, path)
  })
  return [...paths.values()]
}

/** Returns undefined if the namespace is gone, or before Linux 5.14, which introduced the cookie. */
export async function describeNamespace(
  path: string,
): Promise<{ readonly cookie: bigint; readonly addresses: readonly Ip[] } | undefined> {
  const namespace = await openNamespace(path).catch(ignoreError(...PROCESS_UNAVAILABLE))
  if (namespace === undefined) return undefined
  try {
    const [cookie, addresses] = await Promise.all([
      namespace.cookie(),
      namespace.routes.addresses(),
    ])
    if (cookie === undefined) return undefined
    return { cookie: BigInt(cookie), addresses: addresses.map(({ address }) => address) }
  } finally {
    namespace.close()
  }
}

function unlessGone<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}
