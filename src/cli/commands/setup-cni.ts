/**
 * The CNI step of `navstar setup`, which `navstar host cni sync` repeats. It finds the directories of
 * the Mesos agent and the Nomad client, and updates navstar's files there. An agent that has no CNI
 * directories gets them in a systemd drop-in.
 */
import { existsSync } from 'node:fs'
import { mkdir, readdir, rm, rmdir } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { fetchApi } from '../../api/client.ts'
import type { NetworksView } from '../../api/routes/networks.ts'
import { NavstarError } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'
import { readOptionalFile, replaceFile } from '../../base/files.ts'
import { createLog } from '../../base/log.ts'
import { CNI_PLUGIN_PATH } from '../../base/paths.ts'
import {
  applyFilePlan,
  type CniDirectories,
  type CniTarget,
  planFiles,
  readTargets,
  TARGETS_PATH,
  uninstallCni,
} from '../../cni/cni.ts'
import type { DaemonConfig } from '../../config/config.ts'
import {
  AGENT_UNITS,
  cniDropInPath,
  findAgentUnit,
  readAgentFiles,
  readNomadCniDirectories,
} from '../../discovery/discovery.ts'
import { type NetworkName, parseNetworkName } from '../../model/network.ts'
import { type ParsedArgs, SETUP_API_OPTIONS } from '../command.ts'

/** The default CNI configuration and plugin directories of podman and containerd. */
export const DEFAULT_CNI_DIRECTORIES: CniDirectories = {
  configDirectory: '/etc/cni/net.d',
  binaryDirectory: '/opt/cni/bin',
}

/**
 * The CNI directories to use if the Mesos agent has none configured. The configuration directory is
 * separate from podman's, because Mesos would try to load podman's files too.
 */
const FALLBACK_DIRECTORIES: CniDirectories = {
  ...DEFAULT_CNI_DIRECTORIES,
  configDirectory: '/etc/navstar/cni',
}

/** The defaults of Nomad's `cni_config_dir` and `cni_path`. */
const NOMAD_DIRECTORIES: CniDirectories = {
  ...DEFAULT_CNI_DIRECTORIES,
  configDirectory: '/opt/cni/config',
}

const NO_AGENT =
  'Mesos: no agent was found. If there is one, give --config-directory and --binary-directory.'

const SYNC_UNIT_PATH = '/usr/lib/systemd/system/navstar-cni.service'

/**
 * Updates the files of all runtimes that are found now or were found before. Unless `isWriting`, it
 * only lists the changes.
 *
 * @returns the lines to print
 * @throws NavstarError `ADMIN_UNREACHABLE`, `CNI_INSTALL_FAILED`
 */
export async function setUpCni(
  args: ParsedArgs,
  config: DaemonConfig,
  isWriting: boolean,
): Promise<readonly string[]> {
  const { store } = config.overlay
  if (store === undefined || store.kind === 'mesos')
    return [`CNI: skipped, overlay-store is ${store?.kind ?? 'none'}.`]
  const known = readTargets() ?? []
  const { unit, configured } = await findAgentDirectories(args)
  // A drop-in must not replace the directories that the operator gave to an earlier run.
  const hasOwnDirectory = known.some(
    ({ runtime, configDirectory }) =>
      runtime === 'mesos' && configDirectory !== FALLBACK_DIRECTORIES.configDirectory,
  )
  const isFound = Object.keys(configured).length > 0 || (unit !== undefined && !hasOwnDirectory)
  const agent: CniTarget[] = isFound
    ? [{ runtime: 'mesos', unit, ...FALLBACK_DIRECTORIES, ...configured }]
    : []
  const all = [...known, ...agent, ...(await findNomadTargets(config, known))]
  const keyOf = (each: CniTarget) =>
    `${each.runtime} ${each.configDirectory} ${each.binaryDirectory}`
  const targets = [...new Map(all.map((each) => [keyOf(each), each])).values()]
  const lines = await update(TARGETS_PATH, `${JSON.stringify(targets, null, 2)}\n`, isWriting)
  if (!targets.some(({ runtime }) => runtime === 'mesos')) lines.push(NO_AGENT)
  for (const target of targets) lines.push(...(await updateTarget(target, config, isWriting)))
  // The agent does not start if a directory is missing, so the drop-in comes last.
  if (isFound) lines.push(...(await updateDropIn(unit, missingVariables(configured), isWriting)))
  return lines
}

/** If Nomad is installed but has never been readable, its default directories are assumed. */
async function findNomadTargets(
  { nomad }: DaemonConfig,
  known: readonly CniTarget[],
): Promise<readonly CniTarget[]> {
  if (nomad.url === undefined) return []
  const isNew = existsSync('/etc/nomad.d') && !known.some(({ runtime }) => runtime === 'nomad')
  const directories = (await readNomadCniDirectories(nomad)) ?? (isNew && NOMAD_DIRECTORIES)
  return directories ? [{ runtime: 'nomad', ...directories }] : []
}

async function updateTarget(
  target: CniTarget,
  config: DaemonConfig,
  isWriting: boolean,
): Promise<readonly string[]> {
  const plan = planFiles(target, await fetchNetworkNames(config), config.cni)
  if (isWriting) await applyFilePlan(target, plan, CNI_PLUGIN_PATH)
  const { names, writes, removals, missingLink, conflicts } = plan
  const isNomad = target.runtime === 'nomad'
  const written = [...(missingLink ? [missingLink] : []), ...writes.keys()]
  return [
    isNomad
      ? `CNI: network modes ${names.map((name) => `cni/${name}`).join(', ')} for Nomad.`
      : `CNI: networks ${names.join(', ')} for the Mesos agent.`,
    ...written.map((path) => `${isWriting ? 'wrote' : 'would write'} ${path}`),
    ...removals.map((path) => `${isWriting ? 'removed' : 'would remove'} ${path}`),
    ...conflicts.map(
      (conflict) => `warning: ${conflict}; remove or rename one of the two networks`,
    ),
    ...(isNomad ? ['To make a running Nomad find new networks, run: systemctl reload nomad'] : []),
  ]
}

async function updateDropIn(
  unit: string | undefined,
  variables: string,
  isWriting: boolean,
): Promise<readonly string[]> {
  if (variables === '') return []
  if (unit === undefined)
    return [`Add this to the agent’s environment, and restart it: ${variables}`]
  const text = `# Written by "navstar setup"; "--undo" removes it.\n[Service]\nEnvironment=${variables}\n`
  const lines = await update(cniDropInPath(unit), text, isWriting)
  if (isWriting && lines.length > 0) await execCommand('systemctl', ['daemon-reload'])
  return [
    ...lines,
    `The drop-in sets ${variables}.`,
    `If the agent started without it, run: systemctl restart ${unit}`,
  ]
}

/**
 * Returns the actions that uninstall the CNI plugin from the Mesos agent's directories, the default
 * directories, and those saved by an earlier `navstar setup`.
 */
export function cniUndoSteps(args: ParsedArgs): (() => Promise<readonly string[]>)[] {
  const steps = [
    uninstallTargets,
    async () =>
      uninstallCni({
        ...FALLBACK_DIRECTORIES,
        ...(await findAgentDirectories(args)).configured,
      }),
    () => uninstallCni(DEFAULT_CNI_DIRECTORIES),
    ...AGENT_UNITS.map((unit) => () => removeDropIn(cniDropInPath(unit))),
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
  const view = await fetchApi<NetworksView>(api.listen, '/v1/navstar/networks', SETUP_API_OPTIONS)
  if (view.isComplete)
    return view.networks.flatMap(({ name, project }) =>
      project ? [] : (parseNetworkName(name) ?? []),
    )
  throw new NavstarError('CNI_INSTALL_FAILED', {
    attempt: 'list the networks',
    cause: 'the daemon has not read the allocation store yet',
    hint: 'See navstar status, and run this command again.',
  })
}

/** The list is removed first, so that nothing restores the files. */
async function uninstallTargets(): Promise<readonly string[]> {
  if (existsSync(SYNC_UNIT_PATH) && existsSync('/run/systemd/system'))
    await execCommand('systemctl', ['stop', 'navstar-cni.service'])
  const targets = readTargets()
  if (targets === undefined) return []
  await rm(TARGETS_PATH)
  const removed = [TARGETS_PATH]
  for (const target of targets) removed.push(...(await uninstallCni(target)))
  return removed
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

/** Gives a file this text. Returns a line that describes the change, if there is one. */
async function update(path: string, text: string, isWriting: boolean): Promise<string[]> {
  if ((await readOptionalFile(path)) === text) return []
  if (!isWriting) return [`would write ${path}`]
  try {
    await mkdir(dirname(path), { recursive: true })
    await replaceFile(path, text, 0o644)
    return [`wrote ${path}`]
  } catch (cause) {
    throw new NavstarError('CNI_INSTALL_FAILED', { attempt: `write ${path}`, cause })
  }
}
