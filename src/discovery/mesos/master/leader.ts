/**
 * Stores the result of leader detection, and parses the znodes that Mesos masters create.
 *
 * Each master creates an ephemeral sequential znode such as `json.info_0000000012` with its
 * MasterInfo as JSON, and the lowest sequence number leads. Other children are ignored:
 * `log_replicas`, and the `info_…` znodes of Mesos before 0.24, which has no event stream.
 *
 * **Source:** Apache Mesos `src/master/contender/zookeeper.cpp`,
 * `src/master/detector/zookeeper.cpp`, `include/mesos/mesos.proto` (MasterInfo, Address)
 */
import { type Clock, Wakeup } from '../../../base/clock.ts'
import { NavstarError } from '../../../base/errors.ts'
import type { Log } from '../../../base/log.ts'
import type { BackoffPolicy } from '../../../base/random.ts'
import { parseHostName, parseHostPort } from '../../../model/endpoint.ts'
import { type Ip, ipFromBigint, parseIp } from '../../../model/ip.ts'
import { toPort } from '../../../model/port.ts'
import { formatMasterUrl, MASTER_PORT } from '../../config.ts'
import type { LeaderMetrics } from '../../metrics.ts'
import {
  FieldError,
  getNumberAt,
  getObjectAt,
  getStringAt,
  type JsonObject,
  toJsonObject,
} from '../json.ts'

/** Timeouts and intervals of leader detection. */
export interface LeaderTiming {
  /** The timeout for a response from Exhibitor or a master. */
  readonly responseTimeoutMs: number
  /** The interval between successful polls of a list of masters, with 25 % jitter. */
  readonly listIntervalMs: number
  /** The interval at which ZooKeeper is reread even if no watch fires, with 25 % jitter. */
  readonly auditIntervalMs: number
  readonly connectTimeoutMs: number
  /** The requested ZooKeeper session timeout. The server may negotiate a different one. */
  readonly sessionTimeoutMs: number
  readonly backoff: BackoffPolicy
}

/** The last known leading master, and whether that information is current. */
export interface LeaderStatus extends KnownMasters {
  /** Where the leading master is looked up, without passwords, e.g. `zk://a:2181/mesos`. */
  readonly source: string
  /** The last known leader, e.g. `http://10.0.0.1:5050`. */
  readonly leader: string | undefined
  /**
   * `searching` means that leader detection has never succeeded. `current` means that the latest
   * lookup succeeded, even if it found no leader. `stale` means that the latest lookup failed.
   */
  readonly state: 'searching' | 'current' | 'stale'
  /** The Unix time at which `state` last changed. */
  readonly sinceWallMs: number
  /** The Unix time at which `leader` last changed, including a change to undefined. */
  readonly leaderSinceWallMs: number
  /** The error that keeps leader detection from succeeding, if any. */
  readonly problem?: NavstarError
}

/** The Mesos masters that were last read from ZooKeeper or from the configured list. */
export interface KnownMasters {
  /** The masters' URLs. If they come from ZooKeeper, the leader is first. */
  readonly masters: readonly string[]
  /** The parse errors of Mesos master entries in ZooKeeper that were skipped, by znode name. */
  readonly skipped: ReadonlyMap<string, NavstarError>
}

/**
 * Holds the current leading Mesos master. Leader detection updates it, and the subscriber to the
 * master's events follows its changes.
 */
export class LeaderTracker {
  readonly #clock: Clock
  readonly #log: Log
  readonly #metrics: LeaderMetrics
  readonly #listeners = new Set<(leader: string | undefined) => void>()
  readonly #wakeup = new Wakeup()
  #status: LeaderStatus

  /**
   * `source` says where masters are looked up, e.g. a `zk://` URL. It is logged, so it must not
   * contain a password.
   */
  constructor(
    source: string,
    { clock, log, metrics }: { clock: Clock; log: Log; metrics: LeaderMetrics },
  ) {
    this.#clock = clock
    this.#log = log
    this.#metrics = metrics
    const sinceWallMs = clock.wallMs()
    this.#status = {
      source,
      leader: undefined,
      state: 'searching',
      sinceWallMs,
      leaderSinceWallMs: sinceWallMs,
      masters: [],
      skipped: new Map(),
    }
  }

  get status(): LeaderStatus {
    return this.#status
  }

  /** The last known leader. Undefined if none was ever detected or none is currently elected. */
  get current(): string | undefined {
    return this.#status.leader
  }

  /** Subscribes to future leader changes, and returns a function that unsubscribes. */
  onChange(listener: (leader: string | undefined) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** Triggers leader detection immediately, because the leading master may have changed. */
  refresh(): void {
    this.#wakeup.wake()
  }

  /**
   * Waits until the leading Mesos master should be looked up again: after `timeoutMs`, or earlier
   * if {@link refresh} is called.
   */
  async untilDue(timeoutMs: number, signal: AbortSignal): Promise<void> {
    await this.#wakeup.wait({ signal, limit: { clock: this.#clock, timeoutMs } })
  }

  /** Records a successful detection. `leader` is undefined if no master is elected. */
  onDetected(leader: string | undefined): void {
    const { problem: _, ...before } = this.#status
    const wasNotCurrent = before.state !== 'current'
    const isSame = before.state !== 'searching' && before.leader === leader
    this.#status = {
      ...before,
      leader,
      state: 'current',
      sinceWallMs: this.#since('current'),
      leaderSinceWallMs: isSame ? before.leaderSinceWallMs : this.#clock.wallMs(),
    }
    if (wasNotCurrent) {
      this.#log.info('leading master detected', { source: before.source, leader })
    }
    if (before.leader === leader) return
    if (!wasNotCurrent) this.#log.info('leading master changed', { source: before.source, leader })
    this.#metrics.onChange()
    for (const listener of this.#listeners) listener(leader)
  }

  /** Records a failed detection. The last known leader remains in use. */
  onFailure(thrown: unknown): void {
    const attempt = `detect the leader from ${this.#status.source}`
    const problem =
      thrown instanceof NavstarError
        ? thrown
        : new NavstarError('MASTER_UNKNOWN', { attempt, cause: thrown })
    const before = this.#status
    const state = before.state === 'searching' ? 'searching' : 'stale'
    this.#status = { ...before, state, sinceWallMs: this.#since(state), problem }
    if (before.problem?.code !== problem.code) {
      const fields = { source: before.source, error: problem }
      this.#log.warn('failed to detect leading master, keeping last known leader', fields)
    } else this.#log.debug('leader detection is still failing', { error: problem })
    this.#metrics.onProblem(problem.code)
  }

  /** Increments the metric of lost ZooKeeper sessions. The known leader is unaffected. */
  onSessionLost(): void {
    this.#metrics.onSessionLost()
  }

  /** Records the list of masters, and logs each invalid master znode when it first appears. */
  onMastersListed({ masters, skipped }: KnownMasters): void {
    const before = this.#status.skipped
    this.#status = { ...this.#status, masters, skipped }
    for (const [name, problem] of skipped) {
      if (before.has(name)) continue
      this.#log.warn('skipped invalid master entry', { name, error: problem })
      this.#metrics.onSkipped(problem.code)
    }
  }

  #since(state: LeaderStatus['state']): number {
    const isSame = state === this.#status.state
    return isSame ? this.#status.sinceWallMs : this.#clock.wallMs()
  }
}

/** Returns the names of the masters' znodes in election order, with the leader first. */
export function sortZnodes(names: readonly string[]): readonly string[] {
  const sequenceOf = (name: string) => Number(name.slice('json.info_'.length))
  return names
    .filter((name) => /^json\.info_-?\d{10}$/.test(name))
    .sort((left, right) => sequenceOf(left) - sequenceOf(right))
}

/**
 * Parses a master's znode and returns the master's URL, e.g. `http://10.0.0.1:5050`.
 *
 * @param isTls selects the URL scheme, which MasterInfo does not contain
 * @throws NavstarError MASTER_INVALID
 */
export function parseZnode(name: string, content: Uint8Array, isTls: boolean): string {
  try {
    const json: unknown = JSON.parse(new TextDecoder('utf-8', { fatal: true }).decode(content))
    return buildMasterUrl(toJsonObject(json, 'MasterInfo'), isTls)
  } catch (cause) {
    throw new NavstarError('MASTER_INVALID', { attempt: `read ${name}`, cause })
  }
}

/**
 * Builds a Mesos master's URL from its MasterInfo. It prefers the IP address to the host name,
 * because agents often cannot resolve the masters' host names.
 */
function buildMasterUrl(masterInfo: JsonObject, isTls: boolean): string {
  const address = getObjectAt(masterInfo, ['address']) ?? {}
  const pid = getStringAt(masterInfo, ['pid']) ?? ''
  const pidEndpoint = parseHostPort(pid.slice(pid.lastIndexOf('@') + 1), MASTER_PORT)
  const ips = [
    parseIp(getStringAt(address, ['ip']) ?? ''),
    numericIp(masterInfo),
    parseIp(pidEndpoint?.host ?? ''),
  ]
  // A wildcard is a valid listen address, but it cannot be connected to.
  const ip = ips.find((each) => each !== undefined && each !== '0.0.0.0' && each !== '::')
  const hostname = getStringAt(address, ['hostname']) || getStringAt(masterInfo, ['hostname']) || ''
  const host = ip ?? parseIp(hostname) ?? parseHostName(hostname)
  if (host === undefined) throw new FieldError('address', 'set')
  const number = getNumberAt(address, ['port']) ?? getNumberAt(masterInfo, ['port'])
  const port = number === undefined ? (pidEndpoint?.port ?? MASTER_PORT) : toPort(number)
  if (port === undefined) throw new FieldError('port', 'a port')
  return formatMasterUrl({ host, port }, isTls)
}

/** Decodes `MasterInfo.ip`, an IPv4 address as a little-endian integer: 151060746 is 10.1.1.9. */
function numericIp(masterInfo: JsonObject): Ip | undefined {
  const number = getNumberAt(masterInfo, ['ip'])
  if (number === undefined || !Number.isInteger(number) || number < 0 || number >= 2 ** 32)
    return undefined
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(number)
  return ipFromBigint(BigInt(bytes.readUInt32BE()), 4)
}
