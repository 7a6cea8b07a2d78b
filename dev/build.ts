/** Builds the native code and the UI, and puts the results where `src/base/paths.ts` expects them. */
import { existsSync, globSync, readFileSync, statSync } from 'node:fs'
import { rename, writeFile } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { generateTypeDef } from '@napi-rs/cli'
import { ADDON_PATH, CNI_PLUGIN_PATH, DNS_SERVER_PATH, UI_DIRECTORY } from '../src/base/paths.ts'
import type { Step } from './steps.ts'

/** All cargo commands use these flags, so that they share their compiled crates. */
export const CARGO_FLAGS: readonly string[] = ['--locked']

/** The libraries, the executables and their tests. */
export const CARGO_TEST_TARGETS: readonly string[] = ['--lib', '--bins', '--tests']

/**
 * There are no examples, but asking for them makes cargo enable the features that the tests'
 * dependencies need. A later build of the tests then reuses every crate.
 */
const CARGO_PRODUCT_TARGETS: readonly string[] = ['--lib', '--bins', '--examples']

const DECLARATIONS_PATH = join(import.meta.dirname, '../native/addon/native.d.ts')

/** Destinations by the name of cargo's output file. */
const ARTIFACTS: Readonly<Record<string, string>> = {
  'libnavstar_addon.so': ADDON_PATH,
  'navstar-cni': CNI_PLUGIN_PATH,
  'navstar-dns': DNS_SERVER_PATH,
}

/** **Source:** The Cargo Book, "External Tools", JSON messages */
interface CargoMessage {
  readonly package_id?: string
  readonly filenames?: readonly string[]
  readonly out_dir?: string
}

/**
 * Builds all crates in one cargo run, and generates the addon's `native.d.ts`.
 *
 * @param options.withTests also builds Rust's tests
 * @param options.isOptimized uses the release profile, which takes four times as long
 * @returns whether `native.d.ts` changed
 */
export async function buildNative(
  step: Step,
  { withTests = false, isOptimized = false },
): Promise<boolean> {
  const flags = [...CARGO_FLAGS, ...(withTests ? CARGO_TEST_TARGETS : CARGO_PRODUCT_TARGETS)]
  if (isOptimized) flags.push('--release')
  const format = '--message-format=json-render-diagnostics'
  const lines = (await step.read(['cargo', 'build', ...flags, format])).trim().split('\n')
  const messages = lines.map((line) => JSON.parse(line) as CargoMessage)
  const files = messages.flatMap(({ filenames = [] }) => filenames)
  for (const [name, destination] of Object.entries(ARTIFACTS)) {
    const source = files.find((file) => basename(file) === name)
    if (source === undefined) throw new Error(`cargo did not build ${name}`)
    await replaceIfChanged(destination, readFileSync(source), 0o755)
  }
  const typeDefDir = messages.find(
    ({ package_id, out_dir }) => package_id?.includes('#navstar-addon@') && out_dir,
  )?.out_dir
  if (typeDefDir === undefined) throw new Error("cargo did not run the addon's build script")
  const { dts } = await generateTypeDef({ typeDefDir, cwd: process.cwd() })
  return replaceIfChanged(DECLARATIONS_PATH, Buffer.from(dts), 0o644)
}

/** Replaces the file by renaming, because a running process may have the old one mapped. */
async function replaceIfChanged(path: string, content: Buffer, mode: number): Promise<boolean> {
  if (existsSync(path) && readFileSync(path).equals(content)) return false
  await writeFile(`${path}.draft`, content, { mode })
  await rename(`${path}.draft`, path)
  return true
}

/**
 * The entry point of the bundle for system tests. `src/base/paths.ts` finds the checkout's files only
 * from two folders below the root, and would take the extension `.js` to mean a release package.
 */
export const BUNDLED_MAIN: string = join(import.meta.dirname, '../.build/bundle/main.mjs')

/** Bundles the CLI and the daemon into {@link BUNDLED_MAIN}, which starts twice as fast as the sources. */
export async function buildBundle(): Promise<void> {
  const { build } = await import('rolldown')
  await build({
    input: 'src/cli/main.ts',
    platform: 'node',
    output: {
      dir: dirname(BUNDLED_MAIN),
      entryFileNames: basename(BUNDLED_MAIN),
      chunkFileNames: '[name]-[hash].mjs',
      comments: false,
    },
  })
}

/** Builds the UI unless it is newer than its sources. */
export async function buildUi(step: Step): Promise<void> {
  const builtMs =
    statSync(join(UI_DIRECTORY, 'index.html'), { throwIfNoEntry: false })?.mtimeMs ?? 0
  const sources = globSync(['ui/**', 'package-lock.json'])
  if (sources.some((path) => statSync(path).mtimeMs > builtMs)) {
    await step.run(['vite', 'build', 'ui'])
  }
}
