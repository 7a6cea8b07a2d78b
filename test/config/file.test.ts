import { chmod, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { describe, expect, test } from 'vitest'
import { composeConfig } from '../../src/config/config.ts'
import { listOptions, readConfigFile } from '../../src/config/load.ts'
import { testDirectory } from '../context.ts'

async function writeConfigFile(text: string): Promise<string> {
  const path = join(testDirectory(), 'config.yaml')
  await writeFile(path, text)
  return path
}

describe('a configuration file', () => {
  test('is parsed as YAML, keeping the line of each key and the type of each value', async () => {
    const path = await writeConfigFile(
      '# all hosts\ndataplane: ebpf\ngossip-seed:\n  - a\n  - b\n\nhours: 24\n',
    )
    expect((await readConfigFile(path)).entries).toEqual([
      { name: 'dataplane', value: 'ebpf', place: `${path}:2` },
      { name: 'gossip-seed', value: ['a', 'b'], place: `${path}:3` },
      { name: 'hours', value: 24, place: `${path}:7` },
    ])
  })

  test('may be JSON', async () => {
    const path = await writeConfigFile('{\n  "dataplane": "ebpf",\n  "hours": 24\n}')
    const { entries } = await readConfigFile(path)
    expect(entries.map(({ name, value }) => [name, value])).toEqual([
      ['dataplane', 'ebpf'],
      ['hours', 24],
    ])
  })

  test.each([[''], ['# nothing yet\n']])('may be empty: %j', async (text) => {
    expect((await readConfigFile(await writeConfigFile(text))).entries).toEqual([])
  })

  test.each([
    ['dataplane', 1, 'expected lines such as'],
    ['- dataplane', 1, 'expected lines such as'],
    ['zone: a\ndataplane: "ebpf', 2, 'quote'],
    ['zone: a\nzone: b', 2, 'unique'],
    ['zone: a\ndataplane: *other', 2, 'alias'],
  ])('%j is rejected with line number %i', async (text, line, what) => {
    const path = await writeConfigFile(text)
    await expect(readConfigFile(path)).rejects.toMatchObject({
      code: 'CONFIG_INVALID',
      message: expect.stringMatching(new RegExp(`${path}:${line}: .*${what}`)),
    })
  })

  test('is rejected if it does not exist', async () => {
    await expect(readConfigFile('/nonexistent/config.yaml')).rejects.toMatchObject({
      code: 'CONFIG_INVALID',
      message: expect.stringContaining('/nonexistent/config.yaml: ENOENT'),
    })
  })
})

test('reads PEM certificates verbatim, and rejects other content', async () => {
  const caOf = (path: string) =>
    composeConfig({ environment: {}, flags: { 'mesos-ca': path } }).mesos.caPem
  const pem = '-----BEGIN CERTIFICATE-----\nx\n-----END CERTIFICATE-----\n'
  expect(caOf(await writeConfigFile(pem))).toBe(pem)
  const key = await writeConfigFile('-----BEGIN PRIVATE KEY-----')
  expect(() => caOf(key)).toThrow('expected certificates in PEM')
  expect(() => caOf('/nonexistent/ca.pem')).toThrow('ENOENT')
})

test('reads Mesos secrets from files that only their owner can read', async () => {
  const credentialOf = (option: string, path: string) =>
    composeConfig({ environment: {}, flags: { [option]: path } }).mesos.credential
  const path = await writeConfigFile('bob:secret\n')
  expect(() => credentialOf('mesos-token', path)).toThrow(`run: chmod 600 ${path}`)
  await chmod(path, 0o600)
  expect(credentialOf('mesos-token', path)).toEqual({ kind: 'bearer', token: 'bob:secret' })
  const basic = { kind: 'basic', user: 'bob', password: 'secret' }
  expect(credentialOf('mesos-credential', path)).toEqual(basic)
})

test.for([
  'mesos-credential bob:hunter2: x',
  '{mesos-token:hunter2}',
  'hunter2:',
  'mesos-token: *hunter2',
  'mesos-token: !hunter2',
  'mesos-token: !a!hunter2',
  'mesos-token: |hunter2',
  'mesos-token: ]hunter2',
  'mesos-token: "\\Uhunter2"',
  '%hunter2\n---',
  'mesos: htp://bob:hunter2@agent',
  'mesos: http://bob:hunter2',
  'mesos: bob:hunter2@agent',
  'masters: zk://bob:a/hunter2/',
  'docker-host: tcp://bob:hunter2@host',
  'dataplane: ebpf\n  mesos-token:hunter2',
  'dns-upstream: 10.0.0.2\n  hunter2',
  'mesos-ca: -----BEGIN PRIVATE KEY----- hunter2',
  'admin-token: hunter2',
  'admin-tls-key: hunter2',
])('%j is rejected without quoting the secret', async (text) => {
  const path = await writeConfigFile(text)
  await chmod(path, 0o600)
  const read = readConfigFile(path).then((file) => ({ file, environment: {}, flags: {} }))
  const refusal = await read.then(composeConfig).catch((error) => error)
  expect(refusal.message).toContain(`${path}:1: `)
  expect(inspect(refusal)).not.toContain('hunter2')
  expect(JSON.stringify(await read.then(listOptions, () => []))).not.toContain('hunter2')
})
