import { once } from 'node:events'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import { syncRows, Table } from '../../../src/base/table.ts'
import type { ControlRequest, DnsUpdate } from '../../../src/dns/server/client.ts'
import { DnsSync } from '../../../src/dns/server/sync.ts'
import { testDirectory } from '../../context.ts'

const WEB: CacheEntry = { table: 'record', key: 'web.mesos A', value: '5 a' }
const DB: CacheEntry = { table: 'record', key: 'db.mesos A', value: '5 b' }
const ZONE: CacheEntry = { table: 'zone', key: 'mesos', value: '5 soa complete' }
const LISTEN: CacheEntry = { table: 'listen', key: '198.51.100.1:53', value: '' }

const removalOf = ({ table, key }: CacheEntry): DnsUpdate => ({ table, key })

/** Connects a starting daemon to a control socket that lists `served`, and records the updates. */
async function connect(...served: readonly CacheEntry[]) {
  const directory = testDirectory()
  const updates: DnsUpdate[] = []
  const server = createServer((socket) =>
    socket.once('data', (line) => {
      const request: ControlRequest = JSON.parse(String(line))
      if (typeof request === 'object' && 'apply' in request) updates.push(...request.apply)
      socket.end(`${JSON.stringify({ entries: served })}\n`)
    }),
  )
  onTestFinished(() => void server.close())
  await once(server.listen(join(directory, 'dns.sock')), 'listening')
  const [settings, desired] = [new Table<string, CacheEntry>(), new Table<string, CacheEntry>()]
  settings.update([], true)
  const sync = new DnsSync(directory, [settings, desired], () => Promise.resolve())
  desired.onChange(({ keys }) => sync.markDirty(keys))
  await sync.observe()
  /** Replaces the desired entries, and returns the resulting updates. */
  const want = async (entries: readonly CacheEntry[], { isComplete = false } = {}) => {
    syncRows(
      desired,
      new Map(entries.map((each) => [`${each.table} ${each.key}`, each])),
      isComplete,
    )
    await sync.apply(sync.plan())
    return updates.splice(0)
  }
  return { sync, want }
}

test('writes records before their zone and listeners last, and removes them in reverse', async () => {
  const { want } = await connect()
  expect(await want([LISTEN, ZONE, WEB], { isComplete: true })).toEqual([WEB, ZONE, LISTEN])
  expect(await want([], { isComplete: true })).toEqual([LISTEN, ZONE, WEB].map(removalOf))
  expect(await want([], { isComplete: true })).toEqual([])
})

test('removes a record of the previous daemon only once every input is complete', async () => {
  const { sync, want } = await connect(WEB, DB)
  expect(await want([DB])).toEqual([])
  sync.markJoinSettled()
  expect(await want([DB])).toEqual([])
  expect(await want([DB], { isComplete: true })).toEqual([removalOf(WEB)])
})

test('leaves an RRset alone during the join, then adds to it, and finally replaces it', async () => {
  const { sync, want } = await connect(WEB)
  const moved = { ...WEB, value: '5 c' }
  expect(await want([moved])).toEqual([])
  sync.markJoinSettled()
  expect(await want([moved])).toEqual([{ ...WEB, value: '5 a,c' }])
  expect(await want([moved], { isComplete: true })).toEqual([moved])
})

test('removes a record that was withdrawn during the join once that has settled', async () => {
  const { sync, want } = await connect()
  await want([WEB])
  expect(await want([])).toEqual([])
  sync.markJoinSettled()
  expect(await want([])).toEqual([removalOf(WEB)])
})

test('repairs only what differs when it reads the server again', async () => {
  const { sync, want } = await connect(ZONE, { ...WEB, value: '5 x' }, LISTEN)
  await want([ZONE, WEB, DB], { isComplete: true })
  await want([ZONE, WEB, DB])
  await sync.observe()
  expect(await want([ZONE, WEB, DB])).toEqual([WEB, DB])
  expect(await want([ZONE, WEB, DB], { isComplete: true })).toEqual([removalOf(LISTEN)])
})
