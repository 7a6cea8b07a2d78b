/**
 * A member that has the cluster key and attacks one node. It advertises that node's subnets with a
 * version from the future, and half of each subnet under another index.
 *
 * Arguments: the cluster id, the key file, a state directory, its own address, the victim's address.
 */

import { Registry } from 'prom-client'
import { systemClock as clock, pollUntil } from '../../../src/base/clock.ts'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog as log } from '../../../src/base/log.ts'
import { systemRandom as random } from '../../../src/base/random.ts'
import { Scope } from '../../../src/base/scope.ts'
import { StateWriter } from '../../../src/base/state-dir.ts'
import { Table } from '../../../src/base/table.ts'
import { GOSSIP_DEFAULTS, GOSSIP_PORT } from '../../../src/gossip/config.ts'
import { startGossip } from '../../../src/gossip/gossip.ts'
import type { Ip, Ipv4 } from '../../../src/model/ip.ts'
import { deriveVtepMac } from '../../../src/model/mac.ts'
import {
  type LocalRecord,
  type LocalRecordId,
  localIdOf,
  RECORD_KINDS,
} from '../../../src/model/record.ts'
import { decodeVtep, encodeVtep } from '../../../src/overlay/peers/peer.ts'

const [clusterId = '', keyFile = '', stateDirectory = '', address, victimIp] = process.argv.slice(2)
const scope = new Scope((error) => console.error(error))
const state = new StateWriter({ clock, log, scope })
const seeds = [{ address: victimIp as Ip, port: GOSSIP_PORT }]
const gossip = await startGossip(
  withHealth({ clock, random, log, scope, state, registry: new Registry() }),
  { ...GOSSIP_DEFAULTS, clusterId, keyFile, stateDirectory, seeds, listen: { port: 0 } },
  { nodeIp: address as Ip },
)
await pollUntil(() => gossip.records.snapshot.isComplete, {
  clock,
  periodMs: 50,
  signal: scope.signal,
})
const victim = [...gossip.records.snapshot.rows.values()]
  .filter(({ kind }) => kind === RECORD_KINDS.vtep)
  .map((record) => decodeVtep(record).peer)
  .find((peer) => peer?.nodeIp === victimIp)
if (victim === undefined) throw new Error('the victim advertises no VTEP')

const leases = victim.leases.flatMap((block) => [
  { ...block, version: 2 ** 50, usage: { used: 9, leaked: 0, free: 9 } },
  {
    ...block,
    index: 9999,
    subnets: block.subnets.map(({ base, prefixLength }) => ({
      base,
      prefixLength: prefixLength + 1,
    })),
  },
])
const vtep = {
  nodeIp: '192.0.2.9' as Ip,
  address: '44.128.15.250' as Ipv4,
  mac: deriveVtepMac(gossip.self),
}
const record = encodeVtep({ ...vtep, leases })
const records = new Table<LocalRecordId, LocalRecord>()
records.replace(new Map([[localIdOf(record), record]]))
gossip.publish([{ kinds: [RECORD_KINDS.vtep], records }])
console.log('published')
