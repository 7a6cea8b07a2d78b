import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { navstar } from './run-navstar.ts'

test('the launcher forwards the output and the exit code', () => {
  const program = join(import.meta.dirname, '../../navstar')
  const env = { PATH: process.env['PATH'] }
  const { status, stdout, stderr } = spawnSync(program, ['fly'], { encoding: 'utf8', env })
  expect({ status, stdout }).toEqual({ status: 64, stdout: '' })
  expect(stderr).toContain("no command 'fly'")
})

test('each command in the main help can be run by its name', async () => {
  const { status, stdout } = await navstar()
  expect(status).toBe(0)
  const names = [...stdout.matchAll(/^ {2}([a-z]+) /gm)].map(([, name = '']) => name)
  expect(names).toContain('agent')
  for (const name of names) {
    expect((await navstar(name, '--help')).stdout).toContain(`Usage: navstar ${name}`)
  }
})

test.each([
  [['agent', '--colour', 'red'], 'USAGE_INVALID'],
  [['agent', '--dataplane', 'xdp'], "flag: dataplane 'xdp'"],
  [['host', 'plan', '--config', '/nonexistent'], '/nonexistent'],
  [['host', 'dataplane', 'everything'], 'See navstar host dataplane --help'],
  [['host', 'plan', 'everything'], 'USAGE_INVALID'],
  [['agent', '--cluster-id', 'blue'], 'cluster-id needs gossip-key-file'],
  [['nodes', 'forget'], 'expected NODE'],
  [['nodes', 'forget', 'a', 'b'], 'expected NODE'],
  [['nodes', 'remember', 'a'], "'remember' is not one of list, show"],
  [['stauts'], 'Did you mean navstar status?'],
  [['forgte'], 'Did you mean navstar nodes forget?'],
  [['nodes', 'lsit'], 'Did you mean navstar nodes list?'],
  [['cluster', 'tokens', 'craete'], 'Did you mean navstar cluster tokens create?'],
  [['status', '--clsuter'], 'did you mean --cluster?'],
  [['config', 'show', 'dataplan'], "did you mean 'dataplane'?"],
  [['nvs1/secret'], "no command 'nvs1/…'"],
])('%j exits with 64', async (args, message) => {
  const { status, stderr } = await navstar(...args)
  expect(status).toBe(64)
  expect(stderr).toContain(message)
})

test('reports an unreachable daemon as an error with a hint', async () => {
  const { status, stderr } = await navstar('services', '--admin-listen', '127.0.0.1:1')
  expect(status).toBe(1)
  expect(stderr).toMatch(/^error ADMIN_UNREACHABLE: .*\n {2}hint: /)
})
