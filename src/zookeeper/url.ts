/** Parses the `zk://` URLs that Mesos uses to name a ZooKeeper ensemble and a path in it. */
import { type HostPort, parseHostPort } from '../model/endpoint.ts'
import type { Port } from '../model/port.ts'

/** A parsed `zk://` URL: the servers of an ensemble, a znode path and optional credentials. */
export interface ZooKeeperUrl {
  readonly servers: readonly HostPort[]
  /** An absolute znode path, e.g. `/mesos`. */
  readonly path: string
  /** Credentials for ZooKeeper's `digest` scheme, as `user:password`. */
  readonly digest?: string
}

/** The result of {@link parseZooKeeperUrl}. An error message never contains the password. */
export type ParsedZooKeeperUrl =
  | { readonly kind: 'place'; readonly place: ZooKeeperUrl }
  | { readonly kind: 'problem'; readonly problem: string }

/** ZooKeeper's default client port. */
export const ZOOKEEPER_PORT: Port = 2181 as Port

/**
 * Parses `zk://[user:password@]a:2181,b:2181/mesos`.
 *
 * **Source:** Apache Mesos `src/zookeeper/url.hpp` (the password may contain `@`; no escapes)
 */
export function parseZooKeeperUrl(text: string): ParsedZooKeeperUrl {
  const rest = text.slice('zk://'.length)
  const credentialsEnd = rest.lastIndexOf('@')
  const digest = credentialsEnd < 0 ? undefined : rest.slice(0, credentialsEnd)
  const location = rest.slice(credentialsEnd + 1)
  const slash = location.indexOf('/')
  const path = slash < 0 ? '' : location.slice(slash).replace(/\/$/, '')
  if (path === '') return invalid('expected a path after the servers, e.g. /mesos')
  if (!isZnodePath(path)) return invalid(`'${path}' is not a valid ZooKeeper path`)
  if (digest !== undefined && digest.indexOf(':') < 1)
    return invalid('expected user:password before the @')
  const servers: HostPort[] = []
  for (const [index, part] of location.slice(0, slash).split(',').entries()) {
    const server = parseHostPort(part.trim(), ZOOKEEPER_PORT)
    // The message omits the text, because it could be a misplaced password.
    if (server === undefined)
      return invalid(`server ${index + 1} of ZooKeeper is not of the form HOST:PORT`)
    servers.push(server)
  }
  return { kind: 'place', place: { servers, path, ...(digest !== undefined && { digest }) } }
}

/** Validates an absolute znode path. **Source:** Apache ZooKeeper `PathUtils.validatePath` */
export function isZnodePath(path: string): boolean {
  return /^(\/[^/\p{Cc}]+)+$/u.test(path) && !/\/\.{1,2}(\/|$)/.test(path)
}

function invalid(problem: string): ParsedZooKeeperUrl {
  return { kind: 'problem', problem }
}
