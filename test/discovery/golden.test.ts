/** The gossip record and the state file of discovery. Published versions must agree on them. */
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { composeConfig, toDiscoveryOptions } from '../../src/config/config.ts'
import { startDiscovery } from '../../src/discovery/discovery.ts'
import { buildAgentRecord } from '../../src/discovery/mesos/agent/agent-ids.ts'
import { parseTask } from '../../src/model/vip-binding.ts'
import { testContext } from '../context.ts'
import { ip } from '../l4lb/records.ts'

const TASK =
  '{"key":"f/t","id":"t","source":"mesos","namespace":"marathon","name":"web","phase":"running","health":"healthy","runtime":"mesos","nodeIp":"10.0.0.1","addresses":["9.0.0.5"],"ports":[{"protocol":"tcp","port":80,"vips":["/web:80"]}]}'

test('publishes the agent id in a fixed format', () => {
  const [record] = buildAgentRecord('a-S1').values()
  expect(JSON.stringify(record)).toMatchInlineSnapshot(
    `"{"kind":4,"key":"mesos-agent","schema":1,"value":{"type":"Buffer","data":[97,45,83,49]}}"`,
  )
})

test('reads and writes the saved tasks in a fixed format', async () => {
  const ctx = testContext()
  const bootId = (await readFile('/proc/sys/kernel/random/boot_id', 'utf8')).trim()
  const saved = `{"schema":2,"boot":"${bootId}","value":[${TASK}]}`
  const path = join(ctx.stateDirectory, 'mesos-tasks.json')
  await writeFile(path, `${saved}\n`) // The newline disappears when the file is rewritten.
  const flags = {
    mesos: 'http://127.0.0.1:1',
    ip: '10.0.0.1',
    'docker-host': 'none',
    'services-file': 'none',
    'state-directory': ctx.stateDirectory,
  }
  const config = composeConfig({ flags, environment: {} })
  const { tasks } = await startDiscovery(ctx, toDiscoveryOptions(config))
  await expect
    .poll(() => [...tasks.snapshot.rows.values()])
    .toEqual([parseTask(JSON.parse(TASK), ip('10.0.0.1'))])
  await expect.poll(() => readFile(path, 'utf8')).toBe(saved)
})
