/**
 * Detects the leading Mesos master, either through ZooKeeper or by querying a list of masters in
 * turn. The leader responds to a query, and the other masters redirect to it. The ZooKeeper servers
 * can come from Exhibitor, and the list of masters from a DC/OS `master_list` file.
 */

import { readFile, watch } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import { type Deadline, withDeadline } from '../../../base/clock.ts'
import type { DaemonContext } from '../../../base/context.ts'
import { NavstarError, toNavstarError } from '../../../base/errors.ts'
import { sendRequest } from '../../../base/http.ts'
import { nextBackoffMs } from '../../../base/random.ts'
import { formatHostPort, type HostPort, parseHostPort } from '../../../model/endpoint.ts'
import { toPort } from '../../../model/port.ts'
import { ZOOKEEPER_PORT } from '../../../zookeeper/url.ts'
import { formatMasterUrl, MASTER_PORT, type MasterSource, type MesosOptions } from '../../config.ts'
import { MesosClient } from '../client.ts'
import { FieldError, getArrayAt, getNumberAt, toJsonObject } from '../json.ts'
import type { LeaderTiming, LeaderTracker } from './leader.ts'
import { watchZooKeeperLeader, type ZooKeeperDetectionOptions } from './zookeeper.ts'

/** Options of leader detection. */
export interface LeaderOptions
  extends ZooKeeperDetectionOptions,
    Pick<MesosOptions, 'credential' | 'caPem'> {
  readonly masters: MasterSource
}

/**
 * The default timing of leader detection.
 *
 * **Source:** Apache Mesos `src/master/constants.hpp` (ZOOKEEPER_SESSION_TIMEOUT)
 */
export const LEADER_TIMING: LeaderTiming = Object.freeze({
  responseTimeoutMs: 3_000,
  listIntervalMs: 15_000,
  auditIntervalMs: 60_000,
  connectTimeoutMs: 3_000,
  sessionTimeoutMs: 10_000,
  backoff: Object.freeze({ baseMs: 500, maxMs: 10_000 }),
})

/**
 * The size limit for a Mesos master's response to the GET_VERSION API call. Such a response is
 * normally smaller than 1 kB.
 */
const MAX_VERSION_BYTES = 64 * 1024

/** Detects the leading master and keeps `leader` up to date until the signal aborts. */
export async function detectLeader(
  ctx: Pick<DaemonContext, 'clock' | 'random'>,
  leader: LeaderTracker,
  options: LeaderOptions,
): Promise<void> {
  const { masters, isTls, signal, timing } = options
  switch (masters.kind) {
    case 'zookeeper':
      return watchZooKeeperLeader(
        ctx,
        leader,
        { ...masters, servers: async () => masters.servers },
        options,
      )
    case 'exhibitor': {
      const deadline = { clock: ctx.clock, timeoutMs: timing.responseTimeoutMs, signal }
      const servers = exhibitorServers(masters.url, deadline)
      return watchZooKeeperLeader(ctx, leader, { servers, path: masters.path }, options)
    }
    case 'addresses':
      return pollMasterList(ctx, leader, async () => masters.masters, options)
    case 'file': {
      const { path } = masters
      const changes = watchFile(path, () => leader.refresh(), signal)
      await Promise.all([
        changes,
        pollMasterList(ctx, leader, () => readMasterList(path, isTls), options),
      ])
    }
  }
}

async function pollMasterList(
  { clock, random }: Pick<DaemonContext, 'clock' | 'random'>,
  leader: LeaderTracker,
  masters: () => Promise<readonly string[]>,
  { credential, caPem, signal, timing }: LeaderOptions,
): Promise<void> {
  const clientOptions = {
    ...(credential && { credential }),
    ...(caPem !== undefined && { caPem }),
    timeoutMs: timing.responseTimeoutMs,
    maxStateBytes: MAX_VERSION_BYTES,
  }
  const client = new MesosClient(clientOptions, clock)
  try {
    for (let failures = 0; ; ) {
      let waitMs = timing.listIntervalMs * (0.75 + random.next() / 2)
      try {
        // Query the last known leading Mesos master first, even if it is not a configured master.
        const known = leader.current === undefined ? [] : [leader.current]
        const listed = await masters()
        leader.onMastersListed({ masters: listed, skipped: new Map() })
        leader.onDetected(await queryLeader(client, new Set([...known, ...listed]), signal))
        failures = 0
      } catch (error) {
        signal.throwIfAborted()
        leader.onFailure(error)
        waitMs = nextBackoffMs(timing.backoff, failures++, random)
      }
      await leader.untilDue(waitMs, signal)
    }
  } finally {
    client.close()
  }
}

/**
 * Finds the leading Mesos master by sending GET_VERSION, which needs no authorization. Other
 * masters redirect to the leader, so the URL that finally responds is the leader's.
 *
 * **Source:** Apache Mesos `src/master/http.cpp` (api: the check for the leader precedes the call)
 *
 * @throws NavstarError MESOS_FORBIDDEN or MESOS_UNTRUSTED if a master failed that way, otherwise
 *   MASTER_UNKNOWN
 */
async function queryLeader(
  client: MesosClient,
  masters: Iterable<string>,
  signal: AbortSignal,
): Promise<string> {
  const problems: NavstarError[] = []
  for (const master of masters) {
    try {
      const { url } = await client.call(master, 'GET_VERSION', { signal })
      const port = url.port || (url.protocol === 'https:' ? '443' : '80')
      return `${url.protocol}//${url.hostname}:${port}`
    } catch (error) {
      signal.throwIfAborted()
      problems.push(toNavstarError(error, 'query a master for the leader'))
    }
  }
  const refused = problems.find(
    ({ code }) => code === 'MESOS_FORBIDDEN' || code === 'MESOS_UNTRUSTED',
  )
  if (refused !== undefined) throw refused
  const cause = new Error(problems.map(({ message }) => message).join('; '))
  throw new NavstarError('MASTER_UNKNOWN', { attempt: 'query the listed masters', cause })
}

/** Formats the `--masters` setting for display, without passwords: `zk://a:2181,b:2181/mesos`. */
export function formatMasters(masters: MasterSource): string {
  switch (masters.kind) {
    case 'zookeeper':
      return `zk://${masters.servers.map(formatHostPort).join(',')}${masters.path}`
    case 'exhibitor':
      return `${masters.url}#${masters.path}`
    case 'addresses':
      return masters.masters.join(',')
    case 'file':
      return masters.path
  }
}

/**
 * Reads a `master_list`: `["10.0.0.1", "10.0.0.2:5050"]`.
 *
 * **Source:** DC/OS `gen/calc.py` (master_list)
 *
 * @throws NavstarError MASTERS_UNREADABLE
 */
async function readMasterList(path: string, isTls: boolean): Promise<readonly string[]> {
  try {
    return parseMasterList(await readFile(path, 'utf8'), isTls)
  } catch (cause) {
    throw new NavstarError('MASTERS_UNREADABLE', { attempt: `read ${path}`, cause })
  }
}

/**
 * Parses the JSON of a `master_list` file into master URLs.
 *
 * @throws Error if it is invalid or empty
 */
export function parseMasterList(text: string, isTls: boolean): readonly string[] {
  const entries: unknown = JSON.parse(text)
  if (!Array.isArray(entries)) throw new Error('expected a JSON array of addresses')
  if (entries.length === 0) throw new Error('the list is empty')
  return entries.map((entry: unknown) => {
    const endpoint = typeof entry === 'string' ? parseHostPort(entry, MASTER_PORT) : undefined
    if (endpoint === undefined) throw new Error(`${JSON.stringify(entry)} is not an address`)
    return formatMasterUrl(endpoint, isTls)
  })
}

/**
 * Calls `onChange` when the file may have changed. Watching its directory also detects a rename.
 */
async function watchFile(path: string, onChange: () => void, signal: AbortSignal): Promise<void> {
  try {
    for await (const { filename } of watch(dirname(path), { signal })) {
      if (filename === null || filename === basename(path)) onChange()
    }
  } catch {
    // Ignore the error: the watch ends this way on abort, or if the directory does not exist yet.
    // The file with the list of masters is also reread periodically, so no change is lost.
  }
}

/** The size limit for Exhibitor's response, far above any real list of servers. */
const MAX_BYTES = 1024 * 1024

/**
 * Returns a function that fetches the list of ZooKeeper servers from Exhibitor, a ZooKeeper
 * supervisor. If Exhibitor is unreachable or lists no servers, the previous list is returned.
 *
 * **Source:** Netflix Exhibitor wiki, REST cluster: `GET /exhibitor/v1/cluster/list`
 */
function exhibitorServers(url: string, deadline: Deadline): () => Promise<readonly HostPort[]> {
  let known: readonly HostPort[] = []
  return async () => {
    try {
      known = parseExhibitorList(await withDeadline(deadline, (signal) => fetchText(url, signal)))
    } catch (cause) {
      deadline.signal.throwIfAborted()
      if (known.length > 0) return known
      throw new NavstarError('MASTERS_UNREADABLE', { attempt: `query Exhibitor at ${url}`, cause })
    }
    return known
  }
}

/**
 * Parses Exhibitor's cluster list, e.g. `{"servers":["10.0.0.1","10.0.0.2"],"port":2181}`.
 *
 * @throws Error if the list is malformed or empty
 */
export function parseExhibitorList(text: string): readonly HostPort[] {
  const list = toJsonObject(JSON.parse(text), 'the response')
  const port = toPort(getNumberAt(list, ['port']) ?? ZOOKEEPER_PORT)
  if (port === undefined) throw new FieldError('port', 'a port')
  const servers = getArrayAt(list, ['servers']).map((entry) => {
    const server = typeof entry === 'string' ? parseHostPort(entry, port) : undefined
    if (server === undefined) throw new FieldError('servers', 'a list of hosts')
    return server
  })
  if (servers.length === 0) throw new Error('no servers are listed')
  return servers
}

async function fetchText(url: string, signal: AbortSignal): Promise<string> {
  const options = { signal, headers: { accept: 'application/json' }, maxBytes: MAX_BYTES }
  const { status, body } = await sendRequest(new URL(url), options)
  if (status !== 200) throw new Error(`HTTP status ${status}`)
  return body.toString()
}
