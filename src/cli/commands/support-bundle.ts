/**
 * `navstar host support-bundle` packs configuration, state, logs, API responses and kernel tables into a
 * tar archive for a bug report. An item that cannot be collected is listed in `missing.txt`. Files
 * that are meant to hold secrets are never packed. All packed text is also searched for the known
 * secrets, because one may have leaked into a log line, a label or an error message.
 */
import { constants, existsSync, statSync } from 'node:fs'
import { open, readdir, readFile, writeFile } from 'node:fs/promises'
import { arch, hostname, release, uptime } from 'node:os'
import { basename, dirname, join, relative, resolve } from 'node:path'
import { gzipSync } from 'node:zlib'
import { fetchApi } from '../../api/client.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'
import { VERSION } from '../../base/paths.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { listOptions, listRawOptions } from '../../config/load.ts'
import { REDACTED } from '../../config/option.ts'
import { runChecks } from '../../doctor/doctor.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  type LenientConfig,
  loadLenientConfig,
  type ParsedArgs,
} from '../command.ts'
import { loadKernelPlan } from './dataplane.ts'
import { forEachOwned } from './reset.ts'

/**
 * Passwords shorter than this are redacted only where they appear as `USER:PASSWORD`. A short
 * password may be a common word, and redacting that word everywhere would let a reader guess it.
 */
const MIN_PASSWORD_LENGTH = 8

/**
 * Returns the strings to redact: the API token, and all secrets that options contain or point to.
 *
 * @throws Error if a secret file cannot be read
 */
export async function listSecrets({ sources, config }: LenientConfig): Promise<readonly string[]> {
  const read = (...names: string[]) =>
    Promise.all(listRawOptions(sources, names).map(readSecretValue))
  const logins = [
    ...(await read(
      'mesos-credential',
      'mesos-token',
      'nomad-token',
      'admin-token',
      'admin-read-token',
      'catalog-token',
    )),
    await readSecretValue(resolve(config.api.tokenPath)),
    ...listRawOptions(sources, ['mesos', 'nomad', 'masters', 'overlay-store']).map(
      (url) => /\/\/(.*)@/s.exec(url)?.[1] ?? '',
    ),
  ].filter((login) => login !== '')
  const passwords = logins.map((login) => login.slice(login.indexOf(':') + 1))
  return [
    ...logins.flatMap((login) => [login, Buffer.from(login).toString('base64')]),
    ...passwords.filter(({ length }) => length >= MIN_PASSWORD_LENGTH),
    ...((await read('gossip-key-file')).join().match(/[\w+/-]{40,}/g) ?? []),
  ].flatMap((secret) => [secret, JSON.stringify(secret).slice(1, -1)])
}

async function readSecretValue(text: string): Promise<string> {
  if (!text.startsWith('/')) return text
  // Read only regular files. A compromised daemon could replace its token file with a FIFO, which
  // would block this command.
  return existsSync(text) && statSync(text).isFile() ? (await readFile(text, 'utf8')).trim() : ''
}

/** Redacts the given secrets, all PEM private keys, and the credentials in all URLs. */
function redactSecrets(text: string, secrets: readonly string[]): string {
  return secrets
    .toSorted((one, other) => other.length - one.length)
    .reduce((rest, secret) => rest.replaceAll(secret, REDACTED), text)
    .replaceAll(/-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*-----/gs, REDACTED)
    .replaceAll(/:\/\/[^\s"]*@/g, `://${REDACTED}@`)
}

const API_PATHS = ['status', 'health', 'vips', 'nodes', 'dataplane']
const JOURNAL = ['--no-pager', '--output=short-iso-precise', '--lines=20000']

/**
 * Matches the files in the state directory that hold no secrets and are copied into the support
 * bundle. For all other files, the bundle contains only the name.
 */
const STATE_FILE =
  /^((members|counters|dataplane|networks|address-claims|overlay-claims)\.json|dns\.log|attachments\.sqlite(-wal)?)$/
const MAX_STATE_BYTES = 64 * 1024 * 1024

/** The files collected for a support bundle, before secrets are redacted. */
interface Contents {
  /** Maps a path in the archive to text, a `Buffer`, or a value to encode as JSON. */
  readonly files: Map<string, unknown>
  /** One line for each item that could not be collected, with the reason. */
  readonly missing: string[]
}

async function collectContents(lenient: LenientConfig): Promise<Contents> {
  const { config, sources, problems } = lenient
  const contents: Contents = { files: new Map(), missing: [] }
  const add = (path: string, read: () => unknown) => collect(contents, path, read)
  const fetch = (path: string) => () => fetchApi(config.api.listen, path)
  const readText = (path: string) => () => readFile(path, 'utf8')
  const resources = [...API_PATHS, ...(config.overlay.store ? ['networks'] : [])]
  // The support bundle omits the configuration file, because a comment or a misspelt line in it may
  // contain a secret. For the same reason, configuration errors show only the file and line.
  const file = sources.file && { ...sources.file, mode: 0o600 }
  await Promise.all([
    add('config.json', () => listOptions({ ...sources, file })),
    add('config-problems.json', () => problems.map((problem) => problem.split(': ')[0])),
    add('host.json', () => ({
      hostname: hostname(),
      kernel: release(),
      arch: arch(),
      uptimeSeconds: uptime(),
      program: process.argv[1],
      version: VERSION,
    })),
    add('resolv.conf', readText('/etc/resolv.conf')),
    config.services &&
      existsSync(config.services) &&
      add('services.yaml', readText(config.services)),
    add('state.json', () => addState(contents, config.gossip.stateDirectory)),
    add('metrics.txt', fetch('/metrics')),
    ...resources.map((name) => add(`api/${name}.json`, fetch(`/v1/navstar/${name}`))),
    ...['navstar', 'navstar-dns'].map((unit) =>
      add(`journal/${unit}.log`, () => readJournal(unit)),
    ),
  ])
  await add('kernel/network.json', readNetwork)
  await add('kernel/navstar.json', () => readKernelObjects(config, contents.missing))
  // Collect the output of `navstar host plan` and `navstar doctor` sequentially. Both test the kernel's
  // support for each dataplane, and those tests should not run concurrently.
  await add('plan.json', () => loadKernelPlan(config))
  await add('doctor.json', () => runChecks(config))
  return contents
}

async function collect(contents: Contents, path: string, read: () => unknown): Promise<void> {
  try {
    contents.files.set(path, await read())
  } catch (error) {
    contents.missing.push(`${path}: ${errorMessageOf(error)}`)
  }
}

async function readJournal(unit: string): Promise<string> {
  const lines = await execCommand('journalctl', [`--unit=${unit}`, '--quiet', ...JOURNAL])
  if (lines === '') throw new Error('the journal has no entries of this unit')
  return lines
}

/**
 * Adds the state files that hold no secrets to the archive. Returns the paths of all state files.
 */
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

/**
 * Reads a state file without following symlinks or blocking on a FIFO. This command runs as root,
 * and a compromised daemon could have placed either in the state directory.
 */
async function readState(path: string): Promise<Buffer | string> {
  await using file = await open(path, constants.O_NOFOLLOW | constants.O_NONBLOCK)
  const status = await file.stat()
  if (!status.isFile() || status.size > MAX_STATE_BYTES)
    throw new Error('it is too large, or not a regular file')
  return await file.readFile(/\.(json|log)$/.test(path) ? 'utf8' : null)
}

async function readNetwork(): Promise<object> {
  const { routes, close } = await openNamespace()
  const kinds = ['links', 'addresses', 'routes', 'rules', 'neighbours'] as const
  const tables = Promise.all(kinds.map(async (kind) => [kind, await routes[kind]()]))
  return Object.fromEntries(await tables.finally(close))
}

async function readKernelObjects(config: DaemonConfig, missing: string[]): Promise<object[]> {
  const found: object[] = []
  const failures = await forEachOwned(config, async ({ name, read }) => {
    found.push({ name, content: await read?.() })
  })
  missing.push(...failures.map(({ message }) => `kernel/navstar.json: ${message}`))
  return found
}

const BLOCK_BYTES = 512

/**
 * Builds a tar archive of files with mode 0600, since a minimal host may have no `tar`. A path is
 * limited to 155 bytes of directory and 100 bytes of file name.
 *
 * **Source:** POSIX.1-2017, pax, "ustar Interchange Format"
 */
function buildTar(files: ReadonlyMap<string, Buffer>, modified: Date): Buffer {
  const blocks = [...files].flatMap(([path, content]) => [
    buildTarHeader(path, content.length, modified),
    content,
    Buffer.alloc((BLOCK_BYTES - (content.length % BLOCK_BYTES)) % BLOCK_BYTES),
  ])
  return Buffer.concat([...blocks, Buffer.alloc(2 * BLOCK_BYTES)])
}

function buildTarHeader(path: string, sizeBytes: number, modified: Date): Buffer {
  const header = Buffer.alloc(BLOCK_BYTES)
  const octal = (value: number, digits: number) => `${value.toString(8).padStart(digits, '0')}\0`
  header.write(basename(path), 0, 100)
  header.write(octal(0o600, 7) + octal(0, 7) + octal(0, 7), 100) // mode, owner, group
  header.write(octal(sizeBytes, 11) + octal(Math.floor(modified.getTime() / 1000), 11), 124)
  header.write('        0', 148) // The checksum field is summed as spaces. Type 0 is a regular file.
  header.write('ustar\x0000', 257)
  header.write(dirname(path), 345, 155)
  const checksum = header.reduce((sum, byte) => sum + byte)
  header.write(octal(checksum, 6), 148)
  return header
}

export const bundleCommand: CliCommand = {
  name: 'host support-bundle',
  summary: 'Pack configuration, state, logs and kernel tables into one file, without secrets',
  description: [
    'Also includes API responses, metrics, plan and doctor. Works while the daemon is down, and lists',
    'what could not be collected. Keys, passwords and tokens are removed; addresses and names are not.',
  ].join('\n'),
  flags: [
    {
      name: 'output',
      placeholder: 'FILE',
      help: 'The file to create',
      defaultText: 'navstar-HOST-TIME.tar.gz',
    },
    ...CONFIG_FLAGS,
  ],
  run: runSupportBundle,
}

async function runSupportBundle(args: ParsedArgs): Promise<number> {
  const now = new Date()
  const name = `navstar-${hostname()}-${now.toISOString().replaceAll(/[-:]|\.\d+/g, '')}`
  const { output = `${name}.tar.gz` } = args.values
  const lenient = await loadLenientConfig(args)
  try {
    const secrets = await listSecrets(lenient)
    const { files, missing } = await collectContents(lenient)
    const gaps = missing.toSorted().map((line) => `not collected: ${line}\n`)
    const packed = [...files.set('missing.txt', gaps.join(''))].map(
      ([path, content]) => [`${name}/${path}`, encodeRedacted(content, secrets)] as const,
    )
    // `wx` rejects an existing file, which could be a symlink or readable by other users.
    await writeFile(output, gzipSync(buildTar(new Map(packed), now)), { mode: 0o600, flag: 'wx' })
    console.log(`${redactSecrets(gaps.join(''), secrets)}wrote ${output}`)
    return 0
  } catch (cause) {
    throw new NavstarError('BUNDLE_WRITE_FAILED', { attempt: `write ${output}`, cause })
  }
}

function encodeRedacted(content: unknown, secrets: readonly string[]): Buffer {
  if (Buffer.isBuffer(content)) return content
  const text =
    typeof content === 'string' ? content : `${JSON.stringify(content, jsonReplacer, 2)}\n`
  return Buffer.from(redactSecrets(text, secrets))
}

/** A JSON replacer that encodes bytes as hex. `this[key]` is the value before `Buffer.toJSON`. */
function jsonReplacer(
  this: Readonly<Record<string, unknown>>,
  key: string,
  value: unknown,
): unknown {
  const original = this[key]
  if (original instanceof Uint8Array) return Buffer.from(original).toString('hex')
  return typeof value === 'bigint' ? String(value) : value
}
