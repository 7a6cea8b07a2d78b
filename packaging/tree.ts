/** Builds the release tree that every package format contains. */
import { createHash } from 'node:crypto'
import { globSync } from 'node:fs'
import { chmod, cp, readdir, readFile, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { build } from 'rolldown'
import { build as buildUi } from 'vite'
import { renderSampleConfig } from './sample-config.ts'
import { writeShellFiles } from './shell-files.ts'

/** The root of the source checkout. */
export const CHECKOUT: string = join(import.meta.dirname, '..')

/** The paths of the architecture-specific binaries. */
export type NativeBinaries = Readonly<Record<'node' | 'addon' | 'cni' | 'dns', string>>

/**
 * Writes the tree, in the layout that `src/base/paths.ts` expects.
 *
 * @returns the paths of all bundled modules
 */
export async function writeTree(
  tree: string,
  version: string,
  native: NativeBinaries,
): Promise<readonly string[]> {
  const own = (path: string) => join(CHECKOUT, path)
  const sources = {
    'bin/navstar': own('packaging/navstar'),
    'bin/navstar-cni': native.cni,
    'bin/navstar-dns': native.dns,
    'bin/node': native.node,
    'lib/navstar.node': native.addon,
    install: own('packaging/install'),
    purge: own('packaging/scripts/after-remove'),
    units: own('packaging/units'),
    'share/network-manager.conf': own('packaging/network-manager.conf'),
    'share/modprobe.conf': own('packaging/modprobe.conf'),
    docs: own('docs'),
    // The manuals link to these pages.
    ...Object.fromEntries(globSync('*.md', { cwd: CHECKOUT }).map((page) => [page, own(page)])),
    examples: own('examples'),
    monitoring: own('monitoring'),
    LICENSE: own('LICENSE'),
  }
  for (const [path, source] of Object.entries(sources)) {
    await cp(source, join(tree, path), { recursive: true, dereference: true })
  }
  await writeFile(join(tree, 'package.json'), `${JSON.stringify({ version, type: 'module' })}\n`)
  await writeFile(join(tree, 'config.example.yaml'), renderSampleConfig())
  await writeShellFiles(join(tree, 'share'), version)
  const { output } = await build({
    cwd: CHECKOUT,
    input: { navstar: 'src/cli/main.ts', 'navstar-firewalld': 'src/firewall/firewalld/main.ts' },
    platform: 'node',
    output: { dir: join(tree, 'lib'), comments: false },
  })
  const ui = await buildUi({ root: own('ui'), build: { outDir: join(tree, 'ui') } })
  if (!('output' in ui)) throw new Error('vite did not build exactly one bundle')
  return [...output, ...ui.output].flatMap((file) => (file.type === 'chunk' ? file.moduleIds : []))
}

/** Writes `SHA256SUMS` for `sha256sum --check`, and sets file modes independently of the umask. */
export async function seal(folder: string): Promise<void> {
  const sums = join(folder, 'SHA256SUMS')
  await writeFile(sums, '')
  const lines: string[] = []
  for (const name of ['.', ...(await readdir(folder, { recursive: true })).sort()]) {
    const path = join(folder, name)
    const found = await stat(path)
    await chmod(path, found.mode & 0o100 ? 0o755 : 0o644)
    if (found.isDirectory() || path === sums) continue
    const content = await readFile(path)
    lines.push(`${createHash('sha256').update(content).digest('hex')}  ${name}\n`)
  }
  await writeFile(sums, lines.join(''))
}
