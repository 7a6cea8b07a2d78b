/** What a support bundle contains. */

import { constants, existsSync } from 'node:fs'
import { open, readdir, readFile } from 'node:fs/promises'
import { arch, hostname, release, uptime } from 'node:os'
import { join, relative } from 'node:path'
import { fetchAdmin } from '../../admin/client.ts'
import { messageOf } from '../../base/error.ts'
import { VERSION } from '../../base/program-files.ts'
import { run } from '../../base/run.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { showSettings } from '../../config/settings.ts'
import { diagnose } from '../../daemon/doctor.ts'
import { visitOwned } from '../../daemon/owned.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { planReportOf } from '../plan.ts'
import type { UsableConfig } from '../usable-config.ts'

const RESOURCES = ['status', 'health', 'vips', 'nodes', 'plane']
const JOURNAL = ['--no-pager', '--output=short-iso-precise', '--lines=20000']

/** The state files that have no secrets. All others are only listed. */
const STATE_FILE =
  /^((members|counters|plane|networks|address-claims|overlay-claims)\.json|dns\.log|attachments\.sqlite(-wal)?)$/
const MAX_STATE_BYTES = 64 * 1024 * 1024

/** The files of a bundle, with secrets still in them. */
export interface Contents {
  /** By path: text, a `Buffer`, or a value for JSON. */
  readonly files: Map<string, unknown>
  /** What could not be collected and why, a line each. */
  readonly missing: string[]
}

/** Collects all that this host and its daemon give. */
export async function collectContents(usable: UsableConfig): Promise<Contents> {
  const { config, sources, problems } = usable
  const contents: Contents = { files: new Map(), missing: [] }
  const add = (path: string, read: () => unknown) => collect(contents, path, read)
  const ask = (path: string) => () => fetchAdmin(config.admin.listen, path)
  const readText = (path: string) => () => readFile(path, 'utf8')
  const resources = [...RESOURCES, ...(config.overlay.store ? ['networks'] : [])]
  // Not the file, and of a problem only the place: a comment or a misspelt line may have a secret.
  const file = sources.file && { ...sources.file, mode: 0o600 }
  await Promise.all([
    add('config.json', () => showSettings({ ...sources, file })),
    add('config-problems.json', () => problems.map((problem) => problem.split(': ')[0])),
    add('host.json', () => ({
      ...{ hostname: hostname(), kernel: release(), arch: arch() },
      ...{ uptimeSeconds: uptime(), program: process.argv[1], version: VERSION },
    })),
    add('resolv.conf', readText('/etc/resolv.conf')),
    config.services &&
      existsSync(config.services) &&
      add('services.yaml', readText(config.services)),
    add('state.json', () => addState(contents, config.gossip.stateDirectory)),
    add('metrics.txt', ask('/metrics')),
    ...resources.map((name) => add(`api/${name}.json`, ask(`/v1/navstar/${name}`))),
    ...['navstar', 'navstar-dns'].map((unit) =>
      add(`journal/${unit}.log`, () => readJournal(unit)),
    ),
  ])
  await add('kernel/network.json', readNetwork)
  await add('kernel/navstar.json', () => readOwned(config, contents.missing))
  // Last, and one at a time: both try the planes in the kernel.
  await add('plan.json', () => planReportOf(config))
  await add('doctor.json', () => diagnose(config))
  return contents
}

async function collect(contents: Contents, path: string, read: () => unknown): Promise<void> {
  try {
    contents.files.set(path, await read())
  } catch (error) {
    contents.missing.push(`${path}: ${messageOf(error)}`)
  }
}

async function readJournal(unit: string): Promise<string> {
  const lines = await run('journalctl', [`--unit=${unit}`, '--quiet', ...JOURNAL])
  if (lines === '') throw new Error('the journal has no entries of this unit')
  return lines
}

/** @returns the paths of all files */
async function addState(contents: Contents, directory: string): Promise<string[]> {
  const paths: string[] = []
  for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
    const path = join(entry.parentPath, entry.name)
    paths.push(path)
    if (STATE_FILE.test(entry.name))
      await collect(contents, join('state', relative(directory, path)), () => readState(path))
  }
  return paths
}

/** The daemon writes there: a link must not lead root to a file elsewhere, nor a pipe block it. */
async function readState(path: string): Promise<Buffer | string> {
  await using file = await open(path, constants.O_NOFOLLOW | constants.O_NONBLOCK)
  const status = await file.stat()
  if (!status.isFile() || status.size > MAX_STATE_BYTES)
    throw new Error('it is too large, or no regular file')
  return await file.readFile(/\.(json|log)$/.test(path) ? 'utf8' : null)
}

async function readNetwork(): Promise<object> {
  const { routes, close } = await openNamespace()
  const kinds = ['links', 'addresses', 'routes', 'rules', 'neighbours'] as const
  const tables = Promise.all(kinds.map(async (kind) => [kind, await routes[kind]()]))
  return Object.fromEntries(await tables.finally(close))
}

async function readOwned(config: DaemonConfig, missing: string[]): Promise<object[]> {
  const found: object[] = []
  const failures = await visitOwned(config, async ({ name, read }) => {
    found.push({ name, content: await read?.() })
  })
  missing.push(...failures.map(({ message }) => `kernel/navstar.json: ${message}`))
  return found
}
