/**
 * Finds the files of a Compose project, and has Compose itself merge and interpolate them.
 *
 * **Source:** the Compose Specification; `DefaultFileNames` in compose-go `cli/options.go`
 */
import { existsSync } from 'node:fs'
import { basename, dirname, extname, join, resolve } from 'node:path'
import * as v from 'valibot'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'
import { readOptionalFile } from '../../base/files.ts'
import { isGenerated } from './override.ts'

const texts = v.optional(v.array(v.string()), [])
const optionalText = v.optional(v.string())

const endpointSchema = v.object({
  aliases: texts,
  ipv4_address: optionalText,
  ipv6_address: optionalText,
  mac_address: optionalText,
})

const serviceSchema = v.object({
  container_name: optionalText,
  hostname: optionalText,
  network_mode: optionalText,
  pid: optionalText,
  ipc: optionalText,
  networks: v.optional(v.record(v.string(), v.nullable(v.looseObject(endpointSchema.entries))), {}),
  links: texts,
  dns: texts,
  dns_search: texts,
  dns_opt: texts,
  depends_on: v.optional(v.record(v.string(), v.unknown()), {}),
  volumes_from: texts,
  volumes: v.optional(
    v.array(
      v.object({
        type: v.string(),
        source: optionalText,
        target: optionalText,
        read_only: v.optional(v.boolean()),
      }),
    ),
    [],
  ),
})

const networkSchema = v.object({
  name: optionalText,
  driver: optionalText,
  external: v.optional(v.unknown()),
  internal: v.optional(v.boolean()),
  enable_ipv6: v.optional(v.boolean()),
})

const projectSchema = v.object({
  name: v.string(),
  services: v.optional(v.record(v.string(), serviceSchema), {}),
  networks: v.optional(v.record(v.string(), networkSchema), {}),
})

/** The output of `docker compose config`, as far as navstar reads it. */
export type ComposeProject = v.InferOutput<typeof projectSchema>
export type ComposeService = v.InferOutput<typeof serviceSchema>

/** @throws ValiError */
export function parseComposeProject(json: unknown): ComposeProject {
  return v.parse(projectSchema, json)
}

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

/**
 * Runs `docker compose config` with all profiles.
 *
 * @param extra the text of one more file, which is merged last
 * @throws NavstarError `PROJECT_INVALID`
 */
export async function readComposeProject(
  inputs: readonly string[],
  { name, extra }: { readonly name?: string | undefined; readonly extra?: string },
): Promise<ComposeProject> {
  const files = [...inputs, ...(extra === undefined ? [] : ['-'])].flatMap((path) => ['-f', path])
  const project = name === undefined ? [] : ['-p', name]
  const args = [...files, ...project, '--profile', '*', 'config', '--format', 'json']
  const isPlugin = await execCommand('docker', ['compose', 'version']).then(
    () => true,
    () => false,
  )
  const [command, ...verb] = isPlugin
    ? (['docker', 'compose'] as const)
    : (['docker-compose'] as const)
  return execCommand(command, [...verb, ...args], extra)
    .then((text) => parseComposeProject(JSON.parse(text)))
    .catch((error: unknown) => {
      throw toReadError(error, inputs, extra !== undefined)
    })
}

function toReadError(error: unknown, inputs: readonly string[], hasExtra: boolean): NavstarError {
  const isMissing = (error as NodeJS.ErrnoException).code === 'ENOENT'
  const message = errorMessageOf(error).replace(/^.*?: exit \d+: /s, '')
  return new NavstarError('PROJECT_INVALID', {
    attempt: `read ${inputs.join(', ')}${hasExtra ? ' with navstar’s additions' : ''}`,
    cause: isMissing ? 'Docker Compose is not installed' : message,
    ...((isMissing || hasExtra) && { hint: 'navstar needs Compose 2.24.4 or later.' }),
  })
}
