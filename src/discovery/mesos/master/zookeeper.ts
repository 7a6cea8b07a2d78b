/**
 * Detects the leading master through ZooKeeper. It reads the masters' znodes with watches, and
 * reads them again when a watch fires and periodically in case a watch was lost. When the session
 * ends, it connects to the next server. The last known leader stays in use while ZooKeeper is
 * unreachable.
 */
import type { DaemonContext } from '../../../base/context.ts'
import { type NavstarError, toNavstarError } from '../../../base/errors.ts'
import type { Closeable } from '../../../base/scope.ts'
import type { HostPort } from '../../../model/endpoint.ts'
import { ServerRotation } from '../../../zookeeper/client.ts'
import {
  listChildren,
  readZnode,
  type SessionOptions,
  ZooKeeperSession,
} from '../../../zookeeper/session.ts'
import type { KnownMasters, LeaderTiming, LeaderTracker } from './leader.ts'
import { parseZnode, sortZnodes } from './leader.ts'

/** The ZooKeeper operations that leader detection needs. Tests provide a fake. */
export interface ZnodeReader extends Closeable {
  /** An abort signal that fires when the ZooKeeper session ends. Its reason is a `NavstarError`. */
  readonly signal: AbortSignal
  /**
   * Lists and watches a znode's children. For a missing znode, it returns undefined and watches for
   * its creation.
   */
  children(path: string): Promise<readonly string[] | undefined>
  /** Reads and watches a znode's data. Returns undefined if the znode does not exist. */
  content(path: string): Promise<Uint8Array | undefined>
}

/**
 * Opens a ZooKeeper session for leader detection.
 *
 * @param onChange called when any watch of the session fires
 * @throws NavstarError ZOOKEEPER_UNREACHABLE; the signal's reason when aborted
 */
export type OpenReader = (options: SessionOptions, onChange: () => void) => Promise<ZnodeReader>

/** Opens a session with a real ZooKeeper server. */
export const openZnodeReader: OpenReader = async (options, onChange) => {
  const session = await ZooKeeperSession.open(options)
  return {
    signal: session.signal,
    children: (path) => listChildren(session, path, onChange),
    content: async (path) => (await readZnode(session, path, onChange))?.content,
    close: () => session.close(),
  }
}

/** A ZooKeeper ensemble and the path under which the masters register. */
export interface ZnodeLocation {
  /**
   * Returns the current ZooKeeper servers. The list is never empty.
   *
   * @throws NavstarError
   */
  readonly servers: () => Promise<readonly HostPort[]>
  readonly path: string
  readonly digest?: string
}

/** Options of leader detection through ZooKeeper. */
export interface ZooKeeperDetectionOptions {
  /** Whether masters use TLS. Neither ZooKeeper nor a `master_list` gives a URL scheme. */
  readonly isTls: boolean
  readonly timing: LeaderTiming
  readonly openSession: OpenReader
  readonly signal: AbortSignal
}

/**
 * The maximum number of attempts to read the Mesos masters' znodes. An attempt fails if the
 * leader's znode is deleted after it was listed.
 */
const MAX_READ_ATTEMPTS = 5

/** Keeps `leader` up to date from ZooKeeper until the signal aborts. */
export async function watchZooKeeperLeader(
  ctx: Pick<DaemonContext, 'clock' | 'random'>,
  leader: LeaderTracker,
  ensemble: ZnodeLocation,
  options: ZooKeeperDetectionOptions,
): Promise<void> {
  const { clock, random } = ctx
  const { signal, timing } = options
  const rotation = new ServerRotation(timing.backoff, random)
  for (;;) {
    let wasStable = false
    try {
      const server = rotation.next(await ensemble.servers())
      await watchThroughServer(ctx, options, { server, leader, ensemble })
    } catch (error) {
      signal.throwIfAborted()
      wasStable = leader.status.state === 'current'
      leader.onFailure(error)
    }
    await clock.sleep(rotation.waitMs(wasStable), { signal })
  }
}

/**
 * Watches the Mesos masters' znodes through one ZooKeeper server.
 *
 * @throws NavstarError when the session ends
 */
async function watchThroughServer(
  { clock, random }: Pick<DaemonContext, 'clock' | 'random'>,
  options: ZooKeeperDetectionOptions,
  {
    server,
    leader,
    ensemble,
  }: { server: HostPort; leader: LeaderTracker; ensemble: ZnodeLocation },
): Promise<never> {
  const { signal, timing, isTls } = options
  const { path, digest } = ensemble
  const session = await options.openSession(
    {
      server,
      clock,
      signal,
      ...(digest !== undefined && { digest }),
      sessionTimeoutMs: timing.sessionTimeoutMs,
      connectTimeoutMs: timing.connectTimeoutMs,
    },
    () => leader.refresh(),
  )
  try {
    const either = AbortSignal.any([signal, session.signal])
    for (;;) {
      let list: KnownMasters | undefined
      for (let attempt = 0; list === undefined && attempt < MAX_READ_ATTEMPTS; attempt++) {
        list = await readMasters(session, path, isTls)
      }
      // `list` is undefined if leadership changed during every attempt to read the Mesos masters.
      // Keep the known leader in that case. The change also fired a ZooKeeper watch, so another
      // read follows at once.
      if (list !== undefined) leader.onMastersListed(list)
      leader.onDetected(list === undefined ? leader.current : list.masters[0])
      await leader.untilDue(timing.auditIntervalMs * (0.75 + random.next() / 2), either)
    }
  } finally {
    if (session.signal.aborted && !signal.aborted) leader.onSessionLost()
    await session.close()
  }
}

/**
 * Reads the znodes of all Mesos masters, leader first. If the leader's znode is invalid, the next
 * master is listed first. That is harmless, because it redirects requests to the leader.
 *
 * @returns undefined if the leader's znode was deleted between the listing and the read
 */
async function readMasters(
  session: ZnodeReader,
  path: string,
  isTls: boolean,
): Promise<KnownMasters | undefined> {
  const masters: string[] = []
  const skipped = new Map<string, NavstarError>()
  for (const name of sortZnodes((await session.children(path)) ?? [])) {
    const content = await session.content(`${path}/${name}`)
    if (content === undefined && masters.length === 0) return undefined
    if (content === undefined) continue
    try {
      masters.push(parseZnode(name, content, isTls))
    } catch (error) {
      skipped.set(name, toNavstarError(error, `read ${name}`))
    }
  }
  return { masters, skipped }
}
