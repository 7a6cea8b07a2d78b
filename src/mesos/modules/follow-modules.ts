/**
 * Follows what DC/OS' overlay modules allocated, by asking this node's agent and the leading master
 * again and again: they have no events. Answers change when a network is added or a node registers, so
 * most polls find the same.
 */
import { hash } from 'node:crypto'
import { type BackoffPolicy, backoffMs } from '../../base/backoff.ts'
import type { Clock } from '../../base/clock.ts'
import { NavstarError } from '../../base/error.ts'
import type { Log } from '../../base/log.ts'
import type { Random } from '../../base/random.ts'
import type { Scope } from '../../base/scope.ts'
import { Table } from '../../base/table.ts'
import type { Ip } from '../../model/ip.ts'
import type { OverlayNode } from '../../model/overlay-node.ts'
import type { MesosOptions } from '../config.ts'
import { textOf } from '../content.ts'
import { MesosClient } from '../http.ts'
import { FieldError } from '../state/json-fields.ts'
import { readModuleNode, readModuleNodes, type SkipOverlay } from './module-node.ts'

/** What the modules are followed with. */
export interface ModuleParts {
  readonly options: MesosOptions
  readonly clock: Clock
  readonly random: Random
  readonly log: Log
  /** Ends the polling. */
  readonly scope: Scope
}

/** While something is missing: a node registers within seconds of its start. */
const EAGER_MS = 1_000
/** As often as dcos-net does at first. **Source:** dcos-net `dcos_overlay_poller.erl` */
const INTERVAL_MS = 30_000
const BACKOFF: BackoffPolicy = { baseMs: 1_000, maxMs: INTERVAL_MS }

/** What the module of an agent allocated for its node; a row once it did. */
export function followAgentModule(
  agentUrl: () => string | undefined,
  parts: ModuleParts,
): Table<Ip, OverlayNode> {
  const url = () => URL.parse('/overlay-agent/overlay', agentUrl()) ?? undefined
  return follow(parts, url, (json, skip) => [readModuleNode(json, skip)])
}

/**
 * What the module of the leading master allocated for all nodes; those of an earlier leader stay meanwhile.
 *
 * @param leader e.g. `http://10.0.0.1:5050`
 */
export function followMasterModule(
  leader: () => string | undefined,
  parts: ModuleParts,
): Table<Ip, OverlayNode> {
  const url = () => {
    const master = leader()
    return master === undefined ? undefined : new URL('/overlay-master/state', master)
  }
  return follow(parts, url, readModuleNodes)
}

/** Keeps a table of nodes by their address; complete from the first answer that allocates something. */
function follow(
  { options, clock, random, log: parentLog, scope }: ModuleParts,
  urlNow: () => URL | undefined,
  read: (json: unknown, skip: SkipOverlay) => readonly OverlayNode[],
): Table<Ip, OverlayNode> {
  const log = parentLog.child('overlay')
  const client = scope.own(new MesosClient(options, clock))
  const table = new Table<Ip, OverlayNode>()
  let seen = ''
  const poll = async (signal: AbortSignal) => {
    const url = urlNow()
    if (url === undefined) return
    const answer = await client.get(url, { signal })
    const digest = hash('sha256', answer.body)
    if (digest === seen) return
    const text = await textOf(answer, options.maxStateBytes)
    const nodes = orInvalid(() =>
      read(JSON.parse(text), (subject, problem) => {
        log.warn('part of the overlay module’s answer is skipped', { subject, problem })
      }),
    )
    seen = digest
    const isAllocated = nodes.some(({ vtep }) => vtep !== undefined)
    if (!isAllocated && !table.snapshot.isComplete) return
    table.replace(new Map(nodes.map((node) => [node.nodeIp, node])))
  }
  scope.run(async (signal) => {
    for (let failures = 0; ; ) {
      try {
        await poll(signal)
        failures = 0
      } catch (error) {
        signal.throwIfAborted()
        // Once per outage: what is known stays.
        if (failures === 0) log.warn('overlay module cannot be read', { error })
        failures++
      }
      const intervalMs = table.snapshot.isComplete ? INTERVAL_MS : EAGER_MS
      const waitMs =
        failures > 0 ? backoffMs(BACKOFF, failures, random) : intervalMs * (0.9 + random.next() / 5)
      await clock.sleep(waitMs, { signal })
    }
  })
  return table
}

function orInvalid<T>(read: () => T): T {
  try {
    return read()
  } catch (cause) {
    if (!(cause instanceof FieldError || cause instanceof SyntaxError)) throw cause
    const attempt = 'read what the overlay module allocated'
    throw new NavstarError('MESOS_RESPONSE_INVALID', { attempt, cause })
  }
}
