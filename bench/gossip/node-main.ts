/**
 * Runs one navstar gossip node as a process: `node-main.ts ORDER`. It reads commands from standard
 * input, prints the events of `program-event.ts`, and exits when its input ends.
 */

import { createHash } from 'node:crypto'
import { createInterface } from 'node:readline'
import { Registry } from 'prom-client'
import { systemClock } from '../../src/base/clock.ts'
import { withHealth } from '../../src/base/health.ts'
import { createLog } from '../../src/base/log.ts'
import { systemRandom } from '../../src/base/random.ts'
import { Scope } from '../../src/base/scope.ts'
import { StateWriter } from '../../src/base/state-dir.ts'
import { Table } from '../../src/base/table.ts'
import { GOSSIP_DEFAULTS, GOSSIP_PORT, type GossipOptions } from '../../src/gossip/config.ts'
import { type Gossip, startGossip } from '../../src/gossip/gossip.ts'
import { parseIp } from '../../src/model/ip.ts'
import type { NodeId } from '../../src/model/node.ts'
import {
  type GossipRecordId,
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../src/model/record.ts'
import type { NodeOrder } from './program.ts'
import { machineMs, type ProgramEvent } from './program-event.ts'

/** The key of the record that `publish` changes. */
const VALUE_KEY = 'value'
/** Each node also publishes this many VIPs, with values of `VIP_BYTES` each. */
const VIPS = 10
const VIP_BYTES = 64

type Unstamped<E> = E extends ProgramEvent ? Omit<E, 'atMs'> : never

const order = JSON.parse(process.argv[2] ?? '') as NodeOrder
const log = createLog('warn')
const scope = new Scope((error) => log.error('a part of the node failed', { error }))
const registry = new Registry()
const own = new Table<LocalRecordId, LocalRecord>()
const saidStates = new Map<NodeId, string>()

say({ kind: 'ready' })
let gossip: Gossip | undefined
for await (const line of createInterface({ input: process.stdin })) {
  const [word, value = ''] = line.split(' ')
  if (word === 'start') gossip = await start()
  else if (word === 'publish') publish(value)
  else if (word === 'state' && gossip !== undefined) sayState(gossip)
  else if (word === 'metrics') say({ kind: 'metrics', text: await registry.metrics() })
}
process.exit()

async function start(): Promise<Gossip> {
  own.update([...ownVips(), valueRow('0')], true)
  const state = new StateWriter({ clock: systemClock, log, scope })
  const ctx = withHealth({ clock: systemClock, random: systemRandom, registry, log, scope, state })
  const gossip = await startGossip(ctx, options(), { nodeIp: ip(order.address) })
  say({ kind: 'started', name: gossip.self })
  gossip.members.onChange(({ keys }) => sayMembers(gossip, keys))
  gossip.records.onChange(({ keys }) => sayValues(gossip, keys))
  sayMembers(gossip, gossip.members.snapshot.rows.keys())
  gossip.publish([{ kinds: [RECORD_KINDS.backends, RECORD_KINDS.facts], records: own }])
  sayValues(gossip, gossip.records.snapshot.rows.keys())
  return gossip
}

function publish(value: string): void {
  say({ kind: 'published', value })
  own.update([valueRow(value)])
}

function options(): GossipOptions {
  const { address, seed, clusterId, keyFile, stateDirectory } = order
  return {
    ...GOSSIP_DEFAULTS,
    clusterId,
    keyFile,
    stateDirectory,
    listen: { address: ip(address), port: GOSSIP_PORT },
    seeds: seed === undefined ? [] : [{ address: ip(seed), port: GOSSIP_PORT }],
  }
}

function ip(text: string): NonNullable<ReturnType<typeof parseIp>> {
  const address = parseIp(text)
  if (address === undefined) throw new Error(`no address: ${text}`)
  return address
}

function valueRow(value: string): readonly [LocalRecordId, LocalRecord] {
  return row({
    kind: RECORD_KINDS.facts,
    schema: 1,
    key: VALUE_KEY,
    value: new TextEncoder().encode(value),
  })
}

function ownVips(): (readonly [LocalRecordId, LocalRecord])[] {
  return Array.from({ length: VIPS }, (_, index) =>
    row({
      kind: RECORD_KINDS.backends,
      schema: 1,
      key: `tcp/named:/vip-${index}:80`,
      value: new Uint8Array(VIP_BYTES).fill(index),
    }),
  )
}

function row(record: LocalRecord): readonly [LocalRecordId, LocalRecord] {
  return [localIdOf(record), record]
}

/** Prints only changed states, because the table also changes with every round-trip time. */
function sayMembers({ members }: Gossip, keys: Iterable<NodeId>): void {
  for (const id of keys) {
    const state = members.snapshot.rows.get(id)?.state ?? 'forgotten'
    if (saidStates.get(id) === state) continue
    saidStates.set(id, state)
    say({ kind: 'member', name: id, state })
  }
}

function sayValues({ records }: Gossip, keys: Iterable<GossipRecordId>): void {
  for (const key of keys) {
    const record = records.snapshot.rows.get(key)
    if (record?.key !== VALUE_KEY) continue
    say({ kind: 'change', name: record.node, value: new TextDecoder().decode(record.value) })
  }
}

function sayState({ members, records }: Gossip): void {
  const memberLines = [...members.snapshot.rows.values()].map((member) => {
    const { id, state, incarnation, replicatedVersion, knownVersion, recordCount } = member
    const { address, port } = member.endpoint
    const records = `${recordCount} records at ${replicatedVersion} of ${knownVersion}`
    return `${id} ${address} ${port} ${state} ${incarnation}, ${records}`
  })
  const recordLines = [...records.snapshot.rows].map(([key, { schema, version, value }]) => {
    const hash = createHash('sha256').update(value).digest('hex')
    return `${key} ${schema} ${version} ${hash}`
  })
  say({ kind: 'state', picture: [...memberLines, ...recordLines] })
}

function say(event: Unstamped<ProgramEvent>): void {
  process.stdout.write(`${JSON.stringify({ ...event, atMs: machineMs() })}\n`)
}
