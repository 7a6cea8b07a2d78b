/**
 * `navstar setup` integrates navstar with the host. It makes navstar the host's DNS resolver, creates
 * the Docker networks (`setup-docker.ts`), and installs the CNI plugin for the local Mesos agent. If the Mesos agent has no CNI directories
 * configured, the command sets them in a systemd drop-in. `--undo` reverts all of this, and works
 * even if the daemon is not running.
 */

import { existsSync } from 'node:fs'
import { mkdir, readdir, rm, rmdir } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import * as v from 'valibot'
import { fetchApi } from '../../api/client.ts'
import type { NetworksView } from '../../api/routes/networks.ts'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'
import { readJsonFile, replaceFile } from '../../base/files.ts'
import { createLog } from '../../base/log.ts'
import { CNI_PLUGIN_PATH } from '../../base/paths.ts'
import { type CniDirectories, installCni, listCniPaths, uninstallCni } from '../../cni/cni.ts'
import type { DaemonConfig } from '../../config/config.ts'
import {
  AGENT_UNITS,
  cniDropInPath,
  findAgentUnit,
  readAgentFiles,
  readNomadCniDirectories,
} from '../../discovery/discovery.ts'
import { planTakeover, restoreResolver, takeOver } from '../../dns/dns.ts'
import { assertNoDcosNet } from '../../migration/migration.ts'
import type { NetworkName } from '../../model/network.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  loadConfig,
  loadLenientConfig,
  type ParsedArgs,
  printErrors,
  requireRoot,
} from '../command.ts'
import { previewThenApply, YES_FLAG } from '../confirm.ts'
import { DEFAULT_CNI_DIRECTORIES, parseNetworkNames } from './cni.ts'
import {
  describeAppliedChange,
  describeContainersAfterRemoval,
  describeContainersAfterSetup,
  formatFileChange,
} from './resolver.ts'
import { setUpDocker, undoDocker } from './setup-docker.ts'

/**
 * The file that lists the directories in which `navstar setup` installed the CNI plugin. `navstar
 * setup --undo` needs the list if the Mesos agent has since been removed. The daemon has no write
 * access to this file.
 */
const INSTALL_RECORD_PATH = '/etc/navstar/cni-directories.json'

const installRecordSchema = v.array(
  v.looseObject({ configDirectory: v.string(), binaryDirectory: v.string() }),
)

/**
 * The CNI directories to use if the Mesos agent has none configured. The configuration directory is
 * separate from podman's, because Mesos would try to load podman's files too.
 */
const FALLBACK_DIRECTORIES: CniDirectories = {
  ...DEFAULT_CNI_DIRECTORIES,
  configDirectory: '/etc/navstar/cni',
}

const NO_AGENT =
  'Mesos: no agent was found. If there is one, give --config-directory and --binary-directory.'

/**
 * Installs the CNI plugin for the Mesos agent. Unless `isWriting`, it only lists the files.
 *
 * @returns the lines to print
 * @throws NavstarError `ADMIN_UNREACHABLE`, `CNI_INSTALL_FAILED`
 */
async function setUpCni(
  args: ParsedArgs,
  config: DaemonConfig,
  isWriting: boolean,
): Promise<readonly string[]> {
  const { store } = config.overlay
  if (store === undefined || store.kind === 'mesos')
    return [`CNI: skipped, overlay-store is ${store?.kind ?? 'none'}.`]
  const { unit, configured } = await findAgentDirectories(args)
  if (unit === undefined && Object.keys(configured).length === 0) return [NO_AGENT]
  const networks = await fetchNetworkNames(config)
  if (networks.length === 0) return ['CNI: skipped, there are no overlay networks.']
  const directories = { ...FALLBACK_DIRECTORIES, ...configured }
  const plugin = { executable: CNI_PLUGIN_PATH, format: 'single', options: config.cni } as const
  const installation = { ...directories, ...plugin, networks }
  const missing = missingVariables(configured)
  const dropIn = unit && missing && cniDropInPath(unit)
  if (isWriting) {
    await recordInstall(directories)
    await installCni(installation)
    if (dropIn) await writeDropIn(dropIn, missing)
  }
  const paths = [INSTALL_RECORD_PATH, ...listCniPaths(installation), ...(dropIn ? [dropIn] : [])]
  const advice = dropIn
    ? `The drop-in sets ${missing}.\nIf the agent started without it, run: systemctl restart ${unit}`
    : `Add this to the agent’s environment, and restart it: ${missing}`
  return [
    `CNI: networks ${networks.join(', ')} for the Mesos agent.`,
    ...paths.map((path) => `${isWriting ? 'wrote' : 'would write'} ${path}`),
    ...(missing ? [advice] : []),
  ]
}

/** The defaults of Nomad's `cni_config_dir` and `cni_path`. */
const NOMAD_DIRECTORIES: CniDirectories = {
  ...DEFAULT_CNI_DIRECTORIES,
  configDirectory: '/opt/cni/config',
}

/**
 * Installs the CNI plugin for the Nomad client. If Nomad is installed but cannot be asked for its
 * directories, its defaults are used. Returns no lines on a host without Nomad.
 */
async function setUpNomadCni(config: DaemonConfig, isWriting: boolean): Promise<readonly string[]> {
  const { store } = config.overlay
  if (store === undefined || store.kind === 'mesos' || config.nomad.url === undefined) return []
  const reported = await readNomadCniDirectories(config.nomad)
  if (reported === undefined && !existsSync('/etc/nomad.d')) return []
  const networks = await fetchNetworkNames(config)
  if (networks.length === 0) return []
  const directories = reported ?? NOMAD_DIRECTORIES
  const plugin = { executable: CNI_PLUGIN_PATH, format: 'list', options: config.cni } as const
  const installation = { ...directories, ...plugin, networks }
  if (isWriting) {
    await recordInstall(directories)
    await installCni(installation)
  }
  const paths = [INSTALL_RECORD_PATH, ...listCniPaths(installation)]
  return [
    `CNI: network modes ${networks.map((name) => `cni/${name}`).join(', ')} for Nomad.`,
    ...(reported ? [] : ['Nomad cannot be read, so its default directories are assumed.']),
    ...paths.map((path) => `${isWriting ? 'wrote' : 'would write'} ${path}`),
    'To make a running Nomad find new networks, run: systemctl reload nomad',
  ]
}

/**
 * Returns the actions that uninstall the CNI plugin from the Mesos agent's directories, the default
 * directories, and those saved by an earlier `navstar setup`.
 */
function cniUndoSteps(args: ParsedArgs): (() => Promise<readonly string[]>)[] {
  const steps = [
    async () =>
      uninstallCni({
        ...FALLBACK_DIRECTORIES,
        ...(await findAgentDirectories(args)).configured,
      }),
    () => uninstallCni(DEFAULT_CNI_DIRECTORIES),
    ...AGENT_UNITS.map((unit) => () => removeDropIn(cniDropInPath(unit))),
    uninstallRecorded,
  ]
  return steps.map((step) => async () => (await step()).map((path) => `removed ${path}`))
}

/**
 * Returns the `MESOS_NETWORK_CNI_*` variables to write to the Mesos agent's systemd drop-in: one
 * for each CNI directory that the agent has not configured.
 *
 * If both configured directories equal navstar's defaults, an earlier drop-in is assumed to have
 * set them. Both variables are then returned, so that rewriting the drop-in does not lose them.
 */
function missingVariables(configured: Partial<CniDirectories>): string {
  const { configDirectory, binaryDirectory } = isDeepStrictEqual(configured, FALLBACK_DIRECTORIES)
    ? {}
    : configured
  return [
    ...(configDirectory
      ? []
      : [`MESOS_NETWORK_CNI_CONFIG_DIR=${FALLBACK_DIRECTORIES.configDirectory}`]),
    ...(binaryDirectory
      ? []
      : [`MESOS_NETWORK_CNI_PLUGINS_DIR=${FALLBACK_DIRECTORIES.binaryDirectory}`]),
  ].join(' ')
}

/**
 * Finds the Mesos agent's systemd unit and its CNI directories, which come from this command's
 * flags or from the agent's settings.
 */
async function findAgentDirectories({ values }: ParsedArgs) {
  const unit = await findAgentUnit()
  const settings = {
    ...(await readAgentFiles('/', createLog('debug'))),
    ...unit?.settings,
  }
  const configs = values['config-directory'] ?? settings['MESOS_NETWORK_CNI_CONFIG_DIR']
  // `MESOS_NETWORK_CNI_PLUGINS_DIR` is a colon-separated list of directories. Install the CNI
  // plugin in the first one.
  const binaries =
    values['binary-directory'] ?? settings['MESOS_NETWORK_CNI_PLUGINS_DIR']?.split(':')[0]
  const configured: Partial<CniDirectories> = {
    ...(configs && { configDirectory: resolve(configs) }),
    ...(binaries && { binaryDirectory: resolve(binaries) }),
  }
  return { unit: unit?.name, configured }
}

/**
 * Fetches the names of the overlay networks from the daemon. The names are validated, because they
 * are used as file names.
 */
async function fetchNetworkNames({ api }: DaemonConfig): Promise<readonly NetworkName[]> {
  const view = await fetchApi<NetworksView>(api.listen, '/v1/navstar/networks')
  if (view.isComplete)
    return view.networks.flatMap(({ name, project }) => (project ? [] : parseNetworkNames(name)))
  throw new NavstarError('CNI_INSTALL_FAILED', {
    attempt: 'list the networks',
    cause: 'the daemon has not read the allocation store yet',
    hint: 'See navstar status, and run this command again.',
  })
}

async function readInstallRecord(): Promise<readonly CniDirectories[]> {
  const file = await readJsonFile(INSTALL_RECORD_PATH, installRecordSchema)
  // Fail if the file exists but cannot be read or parsed. If this user cannot even check whether it
  // exists, because its directory is inaccessible, treat it as missing.
  if (file === undefined && existsSync(INSTALL_RECORD_PATH))
    throw new Error(`${INSTALL_RECORD_PATH} is unreadable or malformed`)
  return file ?? []
}

async function recordInstall(directories: CniDirectories): Promise<void> {
  const existing = (await readInstallRecord()).filter(
    (each) => !isDeepStrictEqual(each, directories),
  )
  await write(INSTALL_RECORD_PATH, `${JSON.stringify([...existing, directories], null, 2)}\n`)
}

async function uninstallRecorded(): Promise<readonly string[]> {
  if (!existsSync(INSTALL_RECORD_PATH)) return []
  const removed: string[] = []
  for (const directories of await readInstallRecord())
    removed.push(...(await uninstallCni(directories)))
  await rm(INSTALL_RECORD_PATH)
  return [...removed, INSTALL_RECORD_PATH]
}

async function writeDropIn(path: string, variables: string): Promise<void> {
  const mark = '# Written by "navstar setup"; "--undo" removes it.'
  await write(path, `${mark}\n[Service]\nEnvironment=${variables}\n`)
  await execCommand('systemctl', ['daemon-reload'])
}

/**
 * Removes the systemd drop-in that points the Mesos agent at `/etc/navstar/cni`, and then that
 * directory if it is empty. The order matters: the agent does not start if its configured CNI
 * directory is missing.
 */
async function removeDropIn(path: string): Promise<readonly string[]> {
  if (!existsSync(path)) return []
  await rm(path)
  for (const directory of [dirname(path), FALLBACK_DIRECTORIES.configDirectory]) {
    if (existsSync(directory) && (await readdir(directory)).length === 0) await rmdir(directory)
  }
  if (existsSync('/run/systemd/system')) await execCommand('systemctl', ['daemon-reload'])
  return [path]
}

async function write(path: string, text: string): Promise<void> {
  try {
    await mkdir(dirname(path), { recursive: true })
    await replaceFile(path, text, 0o644)
  } catch (cause) {
    throw new NavstarError('CNI_INSTALL_FAILED', { attempt: `write ${path}`, cause })
  }
}

const OPTION_NAMES = [
  'dns-listen',
  'cni-socket',
  'state-directory',
  'admin-listen',
  'nomad',
  'nomad-token',
  'nomad-ca',
  'nomad-cert',
  'nomad-key',
  'nomad-user',
  'docker-host',
  'config',
]

export const setupCommand: CliCommand = {
  name: 'setup',
  summary: 'Point this host’s resolver, Docker, Nomad and Mesos at navstar, or undo that',
  description: [
    'Shows the planned changes, and asks before it applies them.',
    '',
    'Makes navstar the host’s resolver, like navstar host resolver install. With Mesos or Nomad and overlay',
    'networks, it installs the CNI plugin and a file per network in the agent’s directories. It never restarts',
    'the agent. Repeat it after you add a network. --undo needs no daemon and no configuration.',
    '',
    'With Docker, it creates a Docker network for each overlay network, under the same name. From',
    'then on the daemon keeps these networks up to date, also if Docker is installed later.',
  ].join('\n'),
  flags: [
    YES_FLAG,
    {
      name: 'undo',
      help: 'Revert the changes, including those to the resolver and the CNI plugin',
    },
    {
      name: 'config-directory',
      placeholder: 'DIRECTORY',
      help: 'The agent’s --network_cni_config_dir, if it is not found',
    },
    {
      name: 'binary-directory',
      placeholder: 'DIRECTORY',
      help: 'The agent’s --network_cni_plugins_dir, if it is not found',
    },
    ...CONFIG_FLAGS.filter(({ name }) => OPTION_NAMES.includes(name)),
  ],
  run: runSetup,
}

async function runSetup(args: ParsedArgs): Promise<number> {
  const { switches } = args
  if (switches.has('undo')) {
    requireRoot('undo the set-up')
    const { config } = await loadLenientConfig(args)
    return runSteps([() => undoResolver(config), ...cniUndoSteps(args), () => undoDocker(config)])
  }
  await assertNoDcosNet('navstar setup')
  const config = await loadConfig(args)
  return previewThenApply(args, (isWriting) =>
    runSteps([
      () => setUpResolver(config, isWriting),
      () => setUpCni(args, config, isWriting),
      () => setUpNomadCni(config, isWriting),
      () => setUpDocker(args, config, isWriting),
    ]),
  )
}

/**
 * Runs all setup or undo actions, even after one fails. Prints their output and errors, and returns
 * the exit code.
 */
async function runSteps(steps: readonly (() => Promise<readonly string[]>)[]): Promise<number> {
  const lines: string[] = []
  const failures: NavstarError[] = []
  for (const step of steps) {
    try {
      lines.push(...(await step()))
    } catch (error) {
      failures.push(toNavstarError(error, 'navstar setup'))
    }
  }
  if (lines.length > 0) console.log(lines.join('\n'))
  else if (failures.length === 0) console.log('Nothing to undo.')
  return printErrors(failures)
}

async function setUpResolver(config: DaemonConfig, isWriting: boolean): Promise<readonly string[]> {
  if (config.dns.listen.length === 0) return ['Resolver: skipped, dns-listen is none.']
  const written = isWriting ? await takeOver(config) : undefined
  const { answering, changes } = written ?? (await planTakeover(config.dns))
  const usage = isWriting || changes.length === 0 ? 'uses' : 'would use'
  return [
    answering.length > 0
      ? `Resolver: this host ${usage} navstar at ${answering.join(', ')}.`
      : 'Resolver: navstar is not responding; start it first.',
    ...changes.map((each) =>
      isWriting ? describeAppliedChange(each) : `would write ${formatFileChange(each)}`,
    ),
    ...(written ? [written.verified] : []),
    ...(await describeContainersAfterSetup(config)),
  ]
}

async function undoResolver(config: DaemonConfig): Promise<readonly string[]> {
  const containers = await describeContainersAfterRemoval(config)
  const changes = await restoreResolver()
  return [...changes.map(describeAppliedChange), ...containers]
}
