/**
 * Detects a generated override that is older than its project's files (ADR 46). The override replaces
 * keys such as `networks`, so Compose would silently ignore an edit of them.
 */
import { hash } from 'node:crypto'
import { readFile, stat } from 'node:fs/promises'
import { fallBack } from '../../base/errors.ts'
import { parseYaml } from '../../base/yaml.ts'
import type { ContainerSummary } from './api.ts'

const FILES_LABEL = 'com.docker.compose.project.config_files'
const MAX_FILES = 32
const MAX_FILE_BYTES = 1 << 20
/** The keys of a service from which the override is derived. */
const SERVICE_KEYS = [
  ...['networks', 'network_mode', 'links', 'depends_on', 'profiles', 'extends'],
  ...['dns', 'dns_search', 'dns_opt', 'hostname', 'container_name'],
]
const INPUT_LINE = /^# Input: (\w+) (.+)$/gm

type Mapping = Readonly<Partial<Record<string, unknown>>>

/** Returns the comment with which the override records one of the files that it was derived from. */
export async function formatInputLine(name: string, text: string): Promise<string> {
  return `# Input: ${await digestOf(text)} ${name}`
}

/** Edits of other keys, such as a new image, do not change the digest. */
async function digestOf(text: string): Promise<string> {
  const { document } = await parseYaml(text, '', { merge: true })
  const { services, networks, include }: Mapping = document.toJS({ maxAliasCount: 10_000 }) ?? {}
  const settings = Object.entries<Mapping | null>({ ...(services as object) })
    .map(([name, service]) => JSON.stringify([name, SERVICE_KEYS.map((key) => service?.[key])]))
    .sort()
  return hash('sha256', JSON.stringify([settings, networks, include])).slice(0, 12)
}

/** Compares the files from which Compose has started containers. */
export class OverrideChecker {
  /** The digests of the last check by the hash of the text, because parsing is slow. */
  #digests = new Map<string, string | undefined>()

  /** Describes each edited file. Files that are missing, as after a remote deployment, are skipped. */
  async findEdits(containers: readonly ContainerSummary[]): Promise<readonly string[]> {
    const known = this.#digests
    this.#digests = new Map()
    const edits = new Set<string>()
    for (const list of new Set(containers.flatMap(({ Labels }) => Labels?.[FILES_LABEL] ?? []))) {
      for (const { path, text, expected } of await readInputs(list.split(',', MAX_FILES))) {
        const key = hash('sha256', text)
        // Compose itself reports a file that cannot be parsed.
        const digest = known.has(key) ? known.get(key) : await digestOf(text).catch(() => undefined)
        this.#digests.set(key, digest)
        if (digest !== undefined && !expected.includes(digest))
          edits.add(`${path} has changed since navstar compose init`)
      }
    }
    return [...edits]
  }
}

/** Returns the files that an override among them has recorded, with the digests under their name. */
async function readInputs(paths: readonly string[]) {
  if (paths.length < 2) return []
  const files = await Promise.all(
    paths.map(async (path) => ({ path, text: await readSmallFile(path) })),
  )
  const recorded = files.flatMap(({ text }) => [...text.matchAll(INPUT_LINE)])
  return files.flatMap(({ path, text }) => {
    const expected = recorded.flatMap(([, digest, name]) =>
      path.endsWith(`/${name}`) ? digest : [],
    )
    return text !== '' && expected.length > 0 ? { path, text, expected } : []
  })
}

/** The path comes from a label, and may name a device or a pipe. */
async function readSmallFile(path: string): Promise<string> {
  const stats = await stat(path).catch(() => undefined)
  if (!stats?.isFile() || stats.size === 0 || stats.size > MAX_FILE_BYTES) return ''
  return readFile(path, 'utf8').catch(fallBack('', 'ENOENT', 'EACCES'))
}
