import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { expect, test } from 'vitest'
import { replaceFile } from '../../../src/base/files.ts'
import { watchServicesFile } from '../../../src/discovery/file/file.ts'
import { HostNames } from '../../../src/discovery/host-names.ts'
import { L4LB_DEFAULTS } from '../../../src/l4lb/config.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { vipKeyOf } from '../../../src/model/backend.ts'
import { parseTask } from '../../../src/model/vip-binding.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../context.ts'
import { ip, RULES } from '../../l4lb/records.ts'

/** The addresses, or the error code, for a name and a family such as `db/4`. */
type Answers = Record<string, readonly string[] | string | Promise<readonly string[]>>

async function start(backends: string, answers: Answers, stateDirectory = testDirectory()) {
  const clock = new VirtualClock()
  const ctx = { ...testContext(clock), stateDirectory }
  const path = join(stateDirectory, 'services.yaml')
  const edit = (list: string) =>
    replaceFile(path, `services: [{name: db, port: 80, backends: ${list}}]`)
  await edit(backends)
  const asked = new Set<string>()
  const lookUp = async (name: string, family: number) => {
    asked.add(name)
    const answer = answers[`${name}/${family}`] ?? 'ENOTFOUND'
    if (typeof answer === 'string') throw Object.assign(new Error(answer), { code: answer })
    return answer
  }
  const source = watchServicesFile(ctx, path, { vipRanges: L4LB_DEFAULTS.ranges, lookUp })
  const tasks = () => [...source.tasks.snapshot.rows.values()]
  const view = () => {
    const { status } = source
    const state = status.state === 'stale' ? status.error.code : status.state
    return [
      state,
      ...tasks()
        .flatMap(({ addresses }) => addresses)
        .sort(),
    ]
  }
  const soon = (stepMs = 1000) => expect.poll(() => clock.advance(stepMs).then(view))
  return { source, tasks, edit, asked, soon, stop: () => ctx.scope.close() }
}

const UNRESOLVED = 'SERVICES_HOST_UNRESOLVED'

test('a host name has a backend for each address, and follows changes', async () => {
  const answers: Answers = { 'db/4': ['10.0.0.5', '10.0.0.6'], 'db/6': ['fd00::5'] }
  const { soon } = await start('[DB:80, 10.0.0.5:80]', answers)
  await soon().toEqual(['current', '10.0.0.5', '10.0.0.6', 'fd00::5'])
  Object.assign(answers, { 'db/4': ['10.0.0.7'], 'db/6': 'ENOTFOUND' })
  await soon().toEqual(['current', '10.0.0.5', '10.0.0.7'])
})

test.for<[string, Answers]>([
  ['the resolver fails', { 'db/4': 'EAI_AGAIN', 'db/6': 'EAI_AGAIN' }],
  ['one family fails', { 'db/6': 'EAI_AGAIN' }],
  ['the name is gone', { 'db/4': 'ENOTFOUND', 'db/6': 'ENOTFOUND' }],
  ['the answer is local to each host', { 'db/4': ['169.254.169.254'], 'db/6': ['::1'] }],
  ['the answer is a VIP', { 'db/4': ['11.0.0.7'], 'db/6': ['fd01:c::7'] }],
])('the addresses stay, also after a restart, if %s', async ([, fault]) => {
  const directory = testDirectory()
  const answers: Answers = { 'db/4': ['10.0.0.5'], 'db/6': ['fd00::5'] }
  const first = await start('[db:80]', answers, directory)
  await first.soon().toEqual(['current', '10.0.0.5', 'fd00::5'])
  Object.assign(answers, fault)
  await first.soon().toEqual([UNRESOLVED, '10.0.0.5', 'fd00::5'])
  await first.stop()
  const second = await start('[db:80]', answers, directory)
  await second.soon().toEqual([UNRESOLVED, '10.0.0.5', 'fd00::5'])
})

test('a name that never resolves affects only its own backends', async () => {
  const { soon, edit } = await start('[db:80, 10.0.0.5:80]', {
    'db/4': new Promise(() => undefined),
  })
  await soon().toEqual([UNRESOLVED, '10.0.0.5'])
  await edit('[10.0.0.6:80]')
  await soon().toEqual(['current', '10.0.0.6'])
})

test('names whose resolver fails are looked up one at a time, so that other names are not delayed', async () => {
  let [running, mostRunning] = [0, 0]
  const lookUp = async (name: string) => {
    if (name === 'db') return ['10.0.0.5']
    mostRunning = Math.max(mostRunning, ++running)
    await Promise.resolve()
    running--
    throw Object.assign(new Error('timeout'), { code: 'EAI_AGAIN' })
  }
  const ctx = { ...testContext(), stateDirectory: testDirectory() }
  const hosts = new HostNames(ctx, { vipRanges: [], lookUp }, () => undefined)
  await hosts.add(new Set(['a', 'b', 'c', 'db']))
  mostRunning = 0
  await hosts.refresh()
  expect([mostRunning, hosts.addressesOf('db')]).toEqual([1, ['10.0.0.5']])
})

test('a stopping daemon leaves at most two lookups to wait for', async () => {
  const answer = Promise.withResolvers<readonly string[]>()
  const answers = { 'a/4': answer.promise, 'a/6': answer.promise }
  const { asked, stop } = await start('[a:80, b:80]', answers)
  await expect.poll(() => asked.has('a')).toBe(true)
  await stop()
  answer.resolve([])
  await setImmediate()
  expect([...asked]).toEqual(['a'])
})

test('a service keeps its backends until the name that replaces them has resolved', async () => {
  const answer = Promise.withResolvers<readonly string[]>()
  const { source, soon, edit, asked } = await start('[old:80]', {
    'old/4': ['10.0.0.5'],
    'new/4': answer.promise,
  })
  await soon(0).toEqual(['current', '10.0.0.5'])
  const sizes: number[] = []
  source.tasks.onChange(({ snapshot }) => sizes.push(snapshot.rows.size))
  await edit('[new:80]')
  await expect
    .poll(() =>
      soon(200)
        .toBeDefined()
        .then(() => asked.has('new')),
    )
    .toBe(true)
  answer.resolve(['10.0.0.6'])
  await soon(0).toEqual(['current', '10.0.0.6'])
  expect(sizes).not.toContain(0)
})

test('a service sets the options, framework and label of its VIP', async () => {
  const keys = 'algorithm: maglev, slow-start: 1m, affinity: 5, framework: Marathon, label: DB'
  const { soon, tasks, edit } = await start(`[10.0.0.5:80], ${keys}`, {})
  await soon().toEqual(['current', '10.0.0.5'])
  const records = () =>
    tasks().flatMap(
      (task) => buildTaskBackends(parseTask(task, ip('10.0.0.1')), { rules: RULES }).records,
    )
  expect(records().map((each) => [vipKeyOf(each), each.options])).toEqual([
    ['tcp/named:DB@Marathon:80', { algorithm: 'maglev', slowStartSeconds: 60, affinitySeconds: 5 }],
  ])
  await edit('[10.0.0.5:80, 10.0.0.6:80], drain: reset')
  await soon().toEqual(['current', '10.0.0.5', '10.0.0.6'])
  expect(records().map(({ options }) => options)).toEqual([{ drain: 'reset' }, { drain: 'reset' }])
})
