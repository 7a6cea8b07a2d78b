/** Installs and removes the plugin's link and its network configurations. */
import { constants, existsSync, lstatSync } from 'node:fs'
import { access, mkdir, readdir, readFile, rename, rm, symlink } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import { fallBack, NavstarError } from '../base/errors.ts'
import { replaceFile } from '../base/files.ts'
import type { NetworkName } from '../model/network.ts'
import { CNI_DEFAULTS, type CniOptions } from './config.ts'
import { CNI_TYPE, getObjects, type JsonObject } from './request.ts'

/** The directories in which a container runtime searches for CNI plugins. */
export interface CniDirectories {
  /**
   * The directory of network configurations, e.g. `/etc/cni/net.d` or Mesos'
   * `--network_cni_config_dir`.
   */
  readonly configDirectory: string
  /**
   * The directory of plugin executables, e.g. `/opt/cni/bin` or Mesos' `--network_cni_plugins_dir`.
   */
  readonly binaryDirectory: string
}

/**
 * Specifies where to install the `navstar-cni` plugin, and for which overlay networks to write CNI
 * configuration files.
 */
export interface InstallOptions extends CniDirectories {
  /**
   * The absolute path of the `navstar-cni` executable. The installer creates a symlink to it, so
   * that upgrading navstar also upgrades the plugin.
   */
  readonly executable: string
  readonly networks: readonly NetworkName[]
  /**
   * The type of CNI configuration file to write. `single` is a `.conf` file without `cniVersion`,
   * for Mesos, which supports only the oldest CNI result format. `list` is a `.conflist` file, for
   * podman, containerd and similar runtimes.
   */
  readonly format: 'single' | 'list'
  readonly options: CniOptions
}

/**
 * The CNI versions declared in a `.conflist` file. podman 4 supports only 1.0.0. Newer runtimes
 * pick the highest version that they support.
 */
const LIST_VERSIONS = ['1.0.0', '1.1.0'] as const

/**
 * Installs the plugin's symlink and one configuration file per network. Existing files are replaced
 * atomically, but a configuration file of another plugin is never overwritten.
 *
 * @returns the paths that were written
 * @throws NavstarError CNI_INSTALL_FAILED
 */
export async function installCni(installation: InstallOptions): Promise<readonly string[]> {
  const { configDirectory, binaryDirectory, networks } = installation
  return withInstallError(`install into ${configDirectory} and ${binaryDirectory}`, async () => {
    const files = networks.map((network) => ({
      path: configurationPath(network, installation),
      content: buildConfiguration(network, installation),
    }))
    await mkdir(configDirectory, { recursive: true })
    for (const { path } of files) {
      if (existsSync(path) && !(await usesNavstarPlugin(path)))
        throw new Error(`${path} belongs to another plugin; remove it first`)
    }
    const binary = await linkPlugin(binaryDirectory, installation.executable)
    for (const { path, content } of files)
      await replaceFile(path, `${JSON.stringify(content, null, 2)}\n`, 0o644)
    return [binary, ...files.map(({ path }) => path)]
  })
}

/**
 * Removes the plugin and all configuration files that use it. Running containers keep their
 * network, but the runtime can no longer detach them.
 *
 * @returns the paths that were removed
 * @throws NavstarError CNI_INSTALL_FAILED
 */
export async function uninstallCni(directories: CniDirectories): Promise<readonly string[]> {
  const { configDirectory, binaryDirectory } = directories
  return withInstallError(`uninstall from ${configDirectory} and ${binaryDirectory}`, async () => {
    const removed: string[] = []
    for (const name of (await readdir(configDirectory).catch(fallBack([], 'ENOENT'))).sort()) {
      const path = join(configDirectory, name)
      if (/\.(conf|conflist)$/.test(name) && (await usesNavstarPlugin(path))) removed.push(path)
    }
    const binary = join(binaryDirectory, CNI_TYPE)
    if (lstatSync(binary, { throwIfNoEntry: false })) removed.push(binary) // `lstat` also finds a dangling symlink.
    for (const path of removed) await rm(path)
    return removed
  })
}

/** Creates or replaces the link to the plugin, and returns its path. */
export async function linkPlugin(binaryDirectory: string, executable: string): Promise<string> {
  const binary = join(binaryDirectory, CNI_TYPE)
  const draft = `${binary}.${process.pid}.draft`
  await access(executable, constants.X_OK)
  if (resolve(binary) === executable) throw new Error(`${binary} is the original`)
  await mkdir(binaryDirectory, { recursive: true })
  await rm(draft, { force: true })
  await symlink(executable, draft)
  await rename(draft, binary) // The rename is atomic, so a runtime never sees a missing plugin.
  return binary
}

export function configurationPath(
  network: string,
  { configDirectory, format }: Pick<InstallOptions, 'configDirectory' | 'format'>,
): string {
  return join(configDirectory, `${network}.${format === 'list' ? 'conflist' : 'conf'}`)
}

/** @param name the name under which the runtime offers the network */
export function buildConfiguration(
  network: NetworkName,
  { format, options }: Pick<InstallOptions, 'format' | 'options'>,
  name: string = network,
): object {
  const { socketPath, queueDirectory } = options
  const plugin = {
    type: CNI_TYPE,
    ...(name !== network && { network }),
    ...(socketPath !== CNI_DEFAULTS.socketPath && { socket: socketPath }),
    ...(queueDirectory !== CNI_DEFAULTS.queueDirectory && { queue: queueDirectory }),
  }
  if (format === 'single') return { name, ...plugin }
  const capabilities = { portMappings: true, ips: true }
  return {
    cniVersion: LIST_VERSIONS[0],
    cniVersions: LIST_VERSIONS,
    name,
    plugins: [{ ...plugin, capabilities }],
  }
}

/**
 * Returns whether `navstar-cni` is the first plugin in a CNI configuration file. A file that uses
 * `navstar-cni` only as its IPAM plugin does not count.
 */
async function usesNavstarPlugin(path: string): Promise<boolean> {
  try {
    const file = JSON.parse(await readFile(path, 'utf8')) as JsonObject
    return [file, ...getObjects(file, 'plugins').slice(0, 1)].some(
      (plugin) => plugin['type'] === CNI_TYPE,
    )
  } catch {
    return false // navstar never writes an unreadable or malformed file.
  }
}

export async function withInstallError<T>(attempt: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work()
  } catch (cause) {
    throw new NavstarError('CNI_INSTALL_FAILED', { attempt, cause })
  }
}
