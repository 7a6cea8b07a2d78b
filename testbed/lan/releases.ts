/** Builds packages quickly, from this checkout's native binaries and without compression. */
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { writePackage } from '../../packaging/archives.ts'
import { seal, writeTree } from '../../packaging/tree.ts'
import { ADDON_PATH, CNI_PLUGIN_PATH, DNS_SERVER_PATH } from '../../src/base/paths.ts'

/** A text replacement in one file of a release that makes the release faulty. */
export type Fault = readonly [file: string, text: string, replacement: string]

/** Makes the version's readiness check hang. */
export const HANGING_READY_CHECK: Fault = [
  'bin/navstar',
  'unset',
  '[ "$1" != ready ] || sleep 600; unset',
]

/** Prints the distinct versions of the CLI, the running daemon and the running DNS server. */
export const RUNNING_VERSIONS = `
  pid() { systemctl show --value --property=MainPID "$1"; }
  { readlink -f /usr/bin/navstar /proc/$(pid navstar-dns)/exe; cat /proc/$(pid navstar)/cmdline; } |
    grep -aoP '(?<=/versions/)[^/]+' | sort -u`

/** Writes the unpacked tarball to `FOLDER/VERSION` and returns that path. */
export async function makeTree(folder: string, version: string, fault?: Fault): Promise<string> {
  const tree = join(folder, version)
  // Avoids copying and checksumming Node's 120 MB dozens of times.
  const node = join(folder, 'node')
  await writeFile(node, `#!/bin/sh\nexec '${process.execPath}' "$@"\n`, { mode: 0o755 })
  await writeTree(tree, version, {
    node,
    addon: ADDON_PATH,
    cni: CNI_PLUGIN_PATH,
    dns: DNS_SERVER_PATH,
  })
  if (fault !== undefined) {
    const [file, text, replacement] = fault
    const path = join(tree, file)
    await writeFile(path, (await readFile(path, 'utf8')).replace(text, replacement))
  }
  await seal(tree)
  return tree
}

/** Writes `FOLDER/VERSION.deb` and returns that path. */
export async function makeDeb(folder: string, version: string): Promise<string> {
  const tree = await makeTree(folder, version)
  const release = { tree, version, architecture: 'all', time: '2026-01-01T00:00:00Z' }
  await writePackage(`${tree}.deb`, release, 'none')
  return `${tree}.deb`
}
