/** The configuration file: options by name, in YAML, which JSON is too. */
import { open } from 'node:fs/promises'
import { messageOf, NavstarError } from '../base/error.ts'
import { parseYaml } from '../base/yaml.ts'

/** Read when no other is named. */
export const CONFIG_FILE = '/etc/navstar/config.yaml'

/** What a configuration file says. */
export interface ConfigFile {
  readonly path: string
  /** Its permissions. */
  readonly mode: number
  readonly entries: readonly FileEntry[]
}

/** A key of the file with its value as JSON would have it. */
interface FileEntry {
  readonly name: string
  readonly value: unknown
  /** E.g. `/etc/navstar/config.yaml:3`. */
  readonly place: string
}

/** Reads a configuration file. @throws NavstarError `CONFIG_INVALID` */
export async function readConfigFile(path: string): Promise<ConfigFile> {
  try {
    await using file = await open(path)
    const { mode } = await file.stat()
    return { path, mode, entries: await parseEntries(await file.readFile('utf8'), path) }
  } catch (error) {
    if (error instanceof NavstarError) throw error
    return refuse([`${path}: ${messageOf(error)}`])
  }
}

async function parseEntries(text: string, path: string): Promise<readonly FileEntry[]> {
  const { isMap, isNode } = await import('yaml')
  const { document, faults, placeOf } = await parseYaml(text, path)
  if (faults.length > 0) refuse(faults)
  if (document.contents === null) return []
  if (!isMap(document.contents)) return refuse([`${placeOf()}: expected lines such as plane: auto`])
  return document.contents.items.map(({ key, value }) => {
    const place = placeOf(key)
    try {
      return { name: String(key), value: isNode(value) ? value.toJS(document) : value, place }
    } catch {
      // The error quotes the alias, which may be a password.
      return refuse([`${place}: invalid YAML alias; put a value that begins with * in quotes`])
    }
  })
}

/** Refuses a configuration for all its problems, a line each. */
export function refuse(problems: readonly string[]): never {
  const { compare } = new Intl.Collator('en', { numeric: true })
  const cause = problems.toSorted(compare).join('\n')
  const message = `The configuration is invalid:\n${cause}`
  throw new NavstarError('CONFIG_INVALID', { attempt: 'read the configuration', cause, message })
}
