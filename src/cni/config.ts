/** The paths through which container runtimes reach the daemon. */
export interface CniOptions {
  /** The Unix socket that `navstar-cni` connects to. */
  readonly socketPath: string
  /** The directory in which `navstar-cni` stores DEL requests while the daemon is down. */
  readonly queueDirectory: string
}

/**
 * The default paths of the CNI socket and of the directory for queued DEL requests. The plugin has
 * the same defaults in `native/cni/src/call.rs`, and the two must match.
 */
export const CNI_DEFAULTS: CniOptions = Object.freeze({
  socketPath: '/run/navstar/cni.sock',
  queueDirectory: '/var/lib/navstar/cni',
})
