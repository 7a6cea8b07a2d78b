/**
 * Computes the CNI configurations that Mesos and Nomad need for the cluster's networks, and their
 * difference to the files in the runtime's directory (ADR 53).
 *
 * Only files with navstar's mark are replaced or deleted. A network that another file defines is
 * left to that file.
 */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { NavstarError } from '../base/errors.ts'
import { replaceFile, tryReadTextSync } from '../base/files.ts'
import { parseJson } from '../base/schema.ts'
import type { NetworkName } from '../model/network.ts'
import type { CniOptions } from './config.ts'
import {
  buildConfiguration,
  type CniDirectories,
  configurationPath,
  linkPlugin,
  withInstallError,
} from './install.ts'
import { CNI_TYPE } from './request.ts'

/**
 * Lists the directories that navstar maintains. `navstar setup` creates it, even if it finds no
 * runtime yet, and without it no file is changed. The daemon cannot write it.
 */
export const TARGETS_PATH = '/etc/navstar/cni-directories.json'

/** The CNI directories of a Mesos agent or a Nomad client. */
export interface CniTarget extends CniDirectories {
  readonly runtime: 'mesos' | 'nomad'
  /** The runtime's systemd unit, if it is known. */
  readonly unit?: string | undefined
}

const targetsSchema = v.array(
  v.looseObject({
    runtime: v.picklist(['mesos', 'nomad']),
    unit: v.optional(v.string()),
    configDirectory: v.string(),
    binaryDirectory: v.string(),
  }),
)

/** Returns undefined before `navstar setup`. @throws NavstarError `CNI_INSTALL_FAILED` */
export function readTargets(path: string = TARGETS_PATH): readonly CniTarget[] | undefined {
  if (!existsSync(path)) return undefined
  const targets = parseJson(targetsSchema, readFileSync(path))
  if (targets !== undefined) return targets
  const hint = `Run: rm ${path} && navstar setup --yes`
  throw new NavstarError('CNI_INSTALL_FAILED', {
    attempt: `read ${path}`,
    cause: 'it is malformed',
    hint,
  })
}

/** The networks that `navstar init` creates, without and with Mesos. */
const DEFAULT_NETWORKS = ['navstar', 'dcos'] as NetworkName[]
/**
 * The names that apps from DC/OS expect. Marathon's mode `container/bridge` means the second.
 *
 * **Source:** Marathon `--default_network_name`, `--mesos_bridge_name`
 */
const MESOS_ALIASES = ['dcos', 'mesos-bridge']

const MARK = { managedBy: 'navstar' } as const
const fileSchema = v.object({ name: v.string(), managedBy: v.optional(v.unknown()) })

/** The difference between the desired and the present files of one runtime. */
export interface FilePlan {
  /** The names under which the runtime gets navstar's networks. */
  readonly names: readonly string[]
  /** The content of each missing or outdated file, by path. */
  readonly writes: ReadonlyMap<string, string>
  readonly removals: readonly string[]
  /** The path of the plugin's link, if it is missing. */
  readonly missingLink: string | undefined
  /** Describes the overlay networks whose names belong to other plugins. */
  readonly conflicts: readonly string[]
}

/** @param networks all networks of the cluster, except those of Compose projects */
export function planFiles(
  target: CniTarget,
  networks: readonly NetworkName[],
  options: CniOptions,
): FilePlan {
  const { runtime, configDirectory, binaryDirectory } = target
  const format = runtime === 'mesos' ? 'single' : 'list'
  const pathOf = (name: string) => configurationPath(name, { configDirectory, format })
  const files = readConfigurations(configDirectory)
  const [names, conflicts]: [string[], string[]] = [[], []]
  const desired = new Map<string, string>()
  for (const [name, network] of nameNetworks(runtime, networks)) {
    const other = files.find(
      (file) => !file.isMarked && (file.name === name || file.path === pathOf(name)),
    )
    if (other === undefined) {
      const content = { ...buildConfiguration(network, { format, options }, name), ...MARK }
      desired.set(pathOf(name), `${JSON.stringify(content, null, 2)}\n`)
    }
    if (other === undefined || other.text.includes(CNI_TYPE)) names.push(name)
    else if (name === network)
      conflicts.push(`${other.path} gives the network ${name} to another plugin`)
  }
  const own = files.filter(({ isMarked, name = '', path }) => isMarked && path === pathOf(name))
  const present = new Map(own.map(({ path, text }) => [path, text]))
  const link = join(binaryDirectory, CNI_TYPE)
  return {
    names,
    writes: new Map([...desired].filter(([path, text]) => present.get(path) !== text)),
    removals: [...present.keys()].filter((path) => !desired.has(path)),
    missingLink: existsSync(link) ? undefined : link,
    conflicts,
  }
}

/** Maps each name that a task can request to its overlay network. */
function nameNetworks(
  runtime: CniTarget['runtime'],
  networks: readonly NetworkName[],
): ReadonlyMap<string, NetworkName> {
  const named = new Map<string, NetworkName>(networks.toSorted().map((name) => [name, name]))
  const fallback = DEFAULT_NETWORKS.find((name) => named.has(name))
  if (runtime === 'mesos' && fallback !== undefined)
    for (const alias of MESOS_ALIASES) if (!named.has(alias)) named.set(alias, fallback)
  return named
}

/** Mesos loads every file of the directory, whatever its extension. */
function readConfigurations(directory: string) {
  return (existsSync(directory) ? readdirSync(directory) : []).map((entry) => {
    const path = join(directory, entry)
    const text = tryReadTextSync(path)
    const { name, managedBy } = parseJson(fileSchema, text) ?? {}
    return { path, text, name, isMarked: managedBy === MARK.managedBy }
  })
}

/** @throws NavstarError `CNI_INSTALL_FAILED` */
export function applyFilePlan(
  { configDirectory, binaryDirectory }: CniTarget,
  { writes, removals }: FilePlan,
  executable: string,
): Promise<void> {
  return withInstallError(`install into ${configDirectory} and ${binaryDirectory}`, async () => {
    // Mesos ignores a configuration whose plugin it cannot find.
    await linkPlugin(binaryDirectory, executable)
    await mkdir(configDirectory, { recursive: true })
    for (const [path, text] of writes) await replaceFile(path, text, 0o644)
    for (const path of removals) await rm(path, { force: true })
  })
}
