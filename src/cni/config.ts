/** The paths through which container runtimes reach the daemon. */
export interface CniOptions {
  /** The Unix socket that `navstar-cni` connects to. */
  readonly socketPath: string
  /** The directory in which `navstar-cni` stores DEL requests while the daemon is down. */
  readonly queueDirectory: string
  /** The Unix socket of the Docker IPAM driver. If absent, the driver is disabled. */
  readonly dockerSocketPath?: string
}

/**
 * The default paths of the CNI socket and of the directory for queued DEL requests. The plugin has
 * the same defaults in `native/cni/src/call.rs`, and the two must match.
 */
export const CNI_DEFAULTS: CniOptions = Object.freeze({
  socketPath: '/run/navstar/cni.sock',
  queueDirectory: '/var/lib/navstar/cni',
})

/** The usual socket of the IPAM driver, in the directory in which Docker looks for plugins. */
export const DOCKER_IPAM_SOCKET = '/run/docker/plugins/navstar.sock'

/** Returns the name by which Docker knows the IPAM driver: that of its socket. */
export function dockerIpamDriverNameOf(socketPath: string): string {
  return socketPath.replace(/^.*\/|\.sock$/g, '')
}
