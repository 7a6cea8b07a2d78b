/**
 * Reads a Compose project. Compose itself merges and interpolates the files.
 *
 * **Source:** the Compose Specification
 */
import * as v from 'valibot'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'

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
  labels: v.optional(v.record(v.string(), v.string()), {}),
  healthcheck: v.optional(v.object({ test: texts })),
  dns: texts,
  dns_search: texts,
  dns_opt: texts,
  depends_on: v.optional(v.record(v.string(), v.looseObject({})), {}),
  profiles: texts,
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

const networkSchema = v.looseObject({
  name: optionalText,
  driver: optionalText,
  driver_opts: v.optional(v.record(v.string(), v.unknown()), {}),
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

/**
 * Runs `docker compose config` with all profiles.
 *
 * @param flags further options of `docker compose`
 * @param extra the text of one more file, which is merged last
 * @throws NavstarError `PROJECT_INVALID`
 */
export async function readComposeProject(
  inputs: readonly string[],
  { flags, extra }: { readonly flags: readonly string[]; readonly extra?: string },
): Promise<ComposeProject> {
  const files = [...inputs, ...(extra === undefined ? [] : ['-'])].flatMap((path) => ['-f', path])
  const args = [...files, ...flags, '--profile', '*', 'config', '--format', 'json']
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
