/**
 * Finds the files of a Compose project, and chooses the one that navstar writes.
 *
 * **Source:** `DefaultFileNames` in compose-go `cli/options.go`
 */
import { existsSync } from 'node:fs'
import { basename, dirname, extname, join, resolve } from 'node:path'
import { NavstarError } from '../../base/errors.ts'
import { readOptionalFile } from '../../base/files.ts'
import { isGenerated } from './override.ts'

const BASE_NAMES = ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml']
const OVERRIDE_NAMES = ['compose', 'docker-compose'].flatMap((stem) => [
  `${stem}.override.yml`,
  `${stem}.override.yaml`,
])

export interface ProjectFiles {
  /** The user's files, in the order in which Compose merges them. */
  readonly inputs: readonly string[]
  readonly output: string
  /** True if `docker compose` reads the inputs and the output without any `-f`. */
  readonly isDefault: boolean
}

/**
 * @param named the values of `-f`
 * @throws NavstarError `PROJECT_INVALID` if there is no Compose file
 */
export async function findProjectFiles(
  named: readonly string[],
  wantedOutput: string | undefined,
): Promise<ProjectFiles> {
  const given = named.length > 0 ? named : await readFileVariable()
  const base = BASE_NAMES.find((name) => existsSync(name))
  const override = OVERRIDE_NAMES.find((name) => existsSync(name))
  const defaults = base === undefined ? [] : [base, ...(override ? [override] : [])]
  const inputs: string[] = []
  for (const path of given.length > 0 ? given : defaults)
    if (!isGenerated(await readOptionalFile(path))) inputs.push(path)
  const [first] = inputs
  if (first === undefined)
    throw new NavstarError('PROJECT_INVALID', {
      attempt: 'find the Compose file',
      cause: `${process.cwd()} has no compose.yaml`,
      hint: 'Run the command next to the file, or name it: navstar compose init -f FILE',
    })
  const output = wantedOutput ?? chooseOutput(first)
  const loaded = [base ?? '', override ?? OVERRIDE_NAMES[1] ?? ''].map((name) => resolve(name))
  const isDefault =
    [...inputs, output].map((path) => resolve(path)).join() === loaded.join() &&
    (named.length > 0 || given.length === 0)
  return { inputs, output, isDefault }
}

/** Compose reads `COMPOSE_FILE` from the environment, and from `.env`. */
async function readFileVariable(): Promise<readonly string[]> {
  const saved = /^COMPOSE_FILE=["']?([^"'\n]+)/m.exec((await readOptionalFile('.env')) ?? '')?.[1]
  return (process.env['COMPOSE_FILE'] || saved)?.split(':') ?? []
}

/** Compose applies a file with a default name to the default project, which may be another one. */
function chooseOutput(input: string): string {
  const inFolder = (name: string) => join(dirname(input), name)
  const base = BASE_NAMES.find((name) => existsSync(inFolder(name)))
  if (base !== undefined && base !== basename(input))
    return inFolder(`${basename(input, extname(input))}.override.yaml`)
  return (
    OVERRIDE_NAMES.map(inFolder).find((path) => existsSync(path)) ??
    inFolder('compose.override.yaml')
  )
}
