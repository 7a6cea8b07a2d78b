/**
 * Connects container runtimes to the overlay networks. Mesos, podman, containerd and cnitool run
 * the `navstar-cni` plugin, which forwards each command to the daemon. This file starts the server.
 */
import type { DaemonContext } from '../base/context.ts'
import type { ContainerIpam } from '../model/attachment.ts'
import type { CniOptions } from './config.ts'
import { CniServer, serveCni } from './server.ts'

// biome-ignore lint/performance/noBarrelFile: other folders may import only this entry file
export { type CniFilesView, CniFileWatcher } from './file-watcher.ts'
export { type CniDirectories, installCni, uninstallCni } from './install.ts'
export {
  applyFilePlan,
  type CniTarget,
  planFiles,
  readTargets,
  TARGETS_PATH,
} from './runtime-files.ts'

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
