/** Fixed JSON. Old and new daemons must agree on it. */

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { seededRandom } from '../../src/base/random.ts'
import { DrainStore } from '../../src/monitor/monitor.ts'
import { decodeSummary } from '../../src/monitor/node-summary.ts'
import { Aggregator } from '../../src/monitor/traffic/aggregate.ts'
import { testContext } from '../context.ts'
import { localRpc } from '../gossip/local-rpc.ts'
import { nodeId } from '../l4lb/records.ts'

const DRAINS =
  '{"schema":2,"value":[["10.0.0.1:8080",{"sinceMs":1000,"keys":["tcp/named:/web@marathon:80/10.0.0.1:8080/f/t"]}],["host",{"sinceMs":1000,"keys":[]}]]}'
const SUMMARY =
  '{"problems":[{"code":"STATE_UNWRITABLE","part":"state","message":"disk full","sinceMs":2000}],"failing":[{"service":"web:80","percent":50,"sinceMs":2000}],"drains":[{"target":"10.0.0.1:8080","sinceMs":1000},{"target":"host","sinceMs":1000}],"hostname":"one","zone":"a","version":"1.0.0","dataplane":"ebpf"}'
const REQUEST = '{"kind":"survey","topic":"services","subject":"","others":[]}'
const RESPONSE =
  '{"tally":[["web:80",{"requests":2,"failures":1,"open":3,"times":{"9":1}}]],"missing":[["00000000000000000000000000000002","it is starting"]]}'

const decode = (json: string) =>
  decodeSummary({ kind: 5, schema: 1, key: '', value: Buffer.from(json) }, 3000)

test('drains.json and the summary record keep their formats', async () => {
  const ctx = testContext()
  const path = join(ctx.stateDirectory, 'drains.json')
  writeFileSync(path, `${DRAINS}\n`) // The newline disappears when the file is rewritten.
  const drains = new DrainStore(ctx)
  await drains.set('host', true)
  expect(readFileSync(path, 'utf8')).toBe(DRAINS)

  const facts = {
    hostname: 'one',
    zone: 'a',
    version: '1.0.0',
    dataplane: 'ebpf',
    problems: [{ code: 'STATE_UNWRITABLE', part: 'state', message: 'disk full', sinceMs: 2000 }],
  }
  drains.summary.update({ ...facts, failing: [{ service: 'web:80', percent: 50, sinceMs: 2000 }] })
  expect([...drains.summary.records.snapshot.rows.values()]).toEqual([
    { kind: 5, schema: 1, key: '', value: new TextEncoder().encode(SUMMARY) },
  ])
  expect(decode(SUMMARY)).toEqual({ exits: [], shadowedVips: [], ...JSON.parse(SUMMARY) })
})

test('a summary field of an unexpected type is treated as absent', () => {
  const empty = { problems: [], failing: [], drains: [], exits: [], shadowedVips: [] }
  expect(decode('null')).toEqual(empty)
  expect(decode('{"zone":1,"problems":{},"drains":[7,{"target":"host","sinceMs":9000}]}')).toEqual({
    ...empty,
    drains: [
      { target: '', sinceMs: 3000 },
      { target: 'host', sinceMs: 3000 },
    ],
  })
})

test('a traffic query and its response keep their formats', async () => {
  const sent: string[] = []
  const call = async (_node: string, request: unknown) => {
    sent.push(JSON.stringify(request))
    return JSON.parse(RESPONSE)
  }
  const { define, call: callSelf } = localRpc(nodeId(1))
  new Aggregator({ self: nodeId(1), rpc: { call, define } }, seededRandom(1), async () => new Map())
  const response = await callSelf(nodeId(1), { ...JSON.parse(REQUEST), others: [nodeId(2)] }, 1000)
  expect(sent).toEqual([REQUEST])
  expect(JSON.stringify(response)).toBe(RESPONSE)
})
