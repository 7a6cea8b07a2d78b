/**
 * Connects container runtimes to the overlay networks. Mesos, podman, containerd and cnitool run
 * the `navstar-cni` plugin, which forwards each command to the daemon. This file starts the server,
 * and installs or removes the plugin's files.
 */
import { constants, existsSync, lstatSync } from 'node:fs'
import { access, mkdir, readdir, readFile, rename, rm, symlink } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError } from '../base/errors.ts'
import { replaceFile } from '../base/files.ts'
import type { ContainerIpam } from '../model/attachment.ts'
import type { NetworkName } from '../model/network.ts'
import { CNI_DEFAULTS, type CniOptions } from './config.ts'
import { CNI_TYPE, getObjects, type JsonObject } from './request.ts'
import { CniServer, serveCni } from './server.ts'

/**
 * Executes the CNI DEL requests that were queued on disk while no daemon was running, then listens
 * for requests from the `navstar-cni` plugin. On shutdown the listener closes,
 * but containers stay connected.
 *
 * @throws NavstarError CNI_BIND_FAILED
 */
export async function startCni(
  { clock, log, registry, scope }: Pick<DaemonContext, 'clock' | 'log' | 'registry' | 'scope'>,
  { socketPath, queueDirectory }: CniOptions,
  addresses: ContainerIpam,
): Promise<void> {
  const server = new CniServer(
    { clock, registry, log: log.child('cni') },
    queueDirectory,
    addresses,
  )
  await server.processDeferredDels()
  scope.own(await serveCni(socketPath, (line) => server.handleLine(line)))
}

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
    await mkdir(binaryDirectory, { recursive: true })
    for (const { path } of files) {
      if (existsSync(path) && !(await usesNavstarPlugin(path)))
        throw new Error(`${path} belongs to another plugin; remove it first`)
    }
    const binary = join(binaryDirectory, CNI_TYPE)
    const draft = `${binary}.draft`
    await access(installation.executable, constants.X_OK)
    if (resolve(binary) === installation.executable) throw new Error(`${binary} is the original`)
    await rm(draft, { force: true })
    await symlink(installation.executable, draft)
    await rename(draft, binary) // The rename is atomic, so a runtime never sees a missing plugin.
    for (const { path, content } of files)
      await replaceFile(path, `${JSON.stringify(content, null, 2)}\n`, 0o644)
    return listCniPaths(installation)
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
    for (const name of (await readdir(configDirectory).catch(() => [])).sort()) {
      const path = join(configDirectory, name)
      if (/\.(conf|conflist)$/.test(name) && (await usesNavstarPlugin(path))) removed.push(path)
    }
    const binary = join(binaryDirectory, CNI_TYPE)
    if (lstatSync(binary, { throwIfNoEntry: false })) removed.push(binary) // `lstat` also finds a dangling symlink.
    for (const path of removed) await rm(path)
    return removed
  })
}

/** Returns the paths that {@link installCni} writes. */
export function listCniPaths(installation: InstallOptions): readonly string[] {
  const { binaryDirectory, networks } = installation
  return [
    join(binaryDirectory, CNI_TYPE),
    ...networks.map((each) => configurationPath(each, installation)),
  ]
}

function configurationPath(
  network: NetworkName,
  { configDirectory, format }: InstallOptions,
): string {
  return join(configDirectory, `${network}.${format === 'list' ? 'conflist' : 'conf'}`)
}

function buildConfiguration(network: NetworkName, { format, options }: InstallOptions): object {
  const { socketPath, queueDirectory } = options
  const plugin = {
    type: CNI_TYPE,
    ...(socketPath !== CNI_DEFAULTS.socketPath && { socket: socketPath }),
    ...(queueDirectory !== CNI_DEFAULTS.queueDirectory && { queue: queueDirectory }),
  }
  if (format === 'single') return { name: network, ...plugin }
  const capabilities = { portMappings: true, ips: true }
  return {
    cniVersion: LIST_VERSIONS[0],
    cniVersions: LIST_VERSIONS,
    name: network,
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

async function withInstallError<T>(attempt: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work()
  } catch (cause) {
    throw new NavstarError('CNI_INSTALL_FAILED', { attempt, cause })
  }
}
