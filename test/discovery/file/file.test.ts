import { expect, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { FileTasks, HealthChecker } from '../../../src/discovery/file/file.ts'
import { parseServicesFile, ServicesParser } from '../../../src/discovery/file/parser.ts'
import { TaskSource } from '../../../src/discovery/source.ts'
import { tickClock } from '../../tick-clock.ts'

const WEB = 'services:\n  - name: web\n    port: 80\n    backends: [10.0.0.5:8080]\n'

test('a service needs a name, a port and backends', async () => {
  expect(await parseServicesFile(WEB, 'f')).toEqual([
    { name: 'web', vipPort: 80, protocol: 'tcp', address: '10.0.0.5', port: 8080 },
  ])
})

test.each(['', '# none', 'services:', 'services: []'])('%j has no services', async (text) => {
  expect(await parseServicesFile(text, 'f')).toEqual([])
})

test.each([
  ['broken YAML', `${WEB}    port: 81`, 'f:5: Map keys must be unique'],
  ['a list at the top', '- name: web', 'f:1: expected keys: services'],
  [
    'a typo',
    `${WEB}    healthcheck: tcp`,
    "f:5: unknown key 'healthcheck' (did you mean 'health-check'?)",
  ],
  ['an unknown check', `${WEB}    health-check: ping`, 'f:5: health-check: expected tcp'],
  ['a name that is not of DNS', WEB.replace('web', 'My_Web'), 'f:2: name: expected'],
  [
    'a malformed address',
    WEB.replace('.5', '.256'),
    'f:4: backend "10.0.0.256:8080": expected an IP',
  ],
  ['a host name without a port', WEB.replace('10.0.0.5:8080', 'db'), 'f:4: backend "db": expected'],
  ['localhost', WEB.replace('10.0.0.5', 'localhost'), /f:4: .* other hosts/],
  ['an invalid option', `${WEB}    slow-start: soon`, 'f:5: slow-start: expected a time'],
  ['a label of another name', `${WEB}    label: /db`, 'f:5: label: expected'],
  ['loopback', WEB.replace('10.0.0.5', '127.0.0.1'), /f:4: .* other hosts/],
  ['each missing key', `${WEB}  - name: db`, /^f:5: port: .*\nf:5: backends: /],
])('%s is reported with its line', async (_name, text, problem) => {
  await expect(parseServicesFile(text, 'f')).rejects.toThrow(problem)
})

const DB = '  - {name: db, port: 5432, backends: [10.0.0.7:5432]}\n'

test('an edit parses only the changed entries, and reports problems as a first read does', async () => {
  const parser = new ServicesParser()
  const [web, db] = await parser.parse(WEB + DB, 'f')
  await expect(parser.parse(WEB + DB.replace('5432,', '0,'), 'f')).rejects.toThrow('f:5: port:')
  const edited = await parser.parse(WEB.replace('.5', '.6') + DB, 'f')
  expect(edited[0]).not.toEqual(web)
  expect(edited[1]).toBe(db)
})

test('an entry may refer to an anchor in another entry', async () => {
  const text = `${WEB.replace('[', '&pool [')}  - {name: api, port: 81, backends: *pool}`
  expect(await parseServicesFile(text, 'f')).toMatchObject([{ name: 'web' }, { name: 'api' }])
})

test('an edit changes only its own tasks, and a backend stays while any entry lists it', async ({
  signal,
}) => {
  const source = new TaskSource({ clock: tickClock, log: silentLog }, 'services', 'services.yaml')
  const tasks = new FileTasks(source, new HealthChecker(silentLog))
  const parser = new ServicesParser()
  const changed: string[] = []
  source.tasks.onChange(({ keys, snapshot: { rows } }) =>
    changed.push(...[...keys].map((key) => `${rows.has(key) ? '+' : '-'}${key.split('@')[1]}`)),
  )
  const edit = async (text: string) => {
    const entries = await parser.parse(text, 'f')
    await tasks.replace(
      entries.filter((entry) => entry.every((each) => 'address' in each)),
      signal,
    )
    return changed.splice(0)
  }
  expect(await edit('services: []')).toEqual([])
  expect(source.tasks.snapshot.isComplete).toBe(true)
  expect(await edit(WEB + DB)).toEqual(['+10.0.0.5:8080', '+10.0.0.7:5432'])
  expect(await edit(WEB + DB + DB.replace(']', ', 10.0.0.8:1]'))).toEqual(['+10.0.0.8:1'])
  expect(await edit(WEB + DB)).toEqual(['-10.0.0.8:1'])
  expect(await edit(WEB.replace('.5', '.6'))).toEqual([
    '-10.0.0.5:8080',
    '-10.0.0.7:5432',
    '+10.0.0.6:8080',
  ])
})
