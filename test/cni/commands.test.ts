import { readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setImmediate as endOfTurn } from 'node:timers/promises'
import { describe, expect, test, vi } from 'vitest'
import { attachment } from '../overlay/policy/facts.ts'
import { buildRequestLine, createCniFixture } from './calls.ts'

const NETWORK = { cniVersion: '1.1.0', name: 'dcos', type: 'navstar-cni' }

describe('DEL', () => {
  test('releases the address, and succeeds when there is none', async () => {
    const { ask, attachments } = await createCniFixture()
    await ask({ verb: 'ADD', configuration: NETWORK })
    for (let time = 0; time < 2; time++) {
      expect(await ask({ verb: 'DEL', configuration: NETWORK })).toEqual({ kind: 'done' })
      expect(attachments()).toHaveLength(0)
    }
  })
})

test('a DEL waits for an ADD that the runtime abandoned', async () => {
  const { ask, attachments, addresses } = await createCniFixture()
  const attach = addresses.attach.bind(addresses)
  addresses.attach = async (request) => {
    for (let turn = 0; turn < 20; turn++) await endOfTurn() // Long enough for a DEL that does not wait.
    return attach(request)
  }
  await Promise.all(['ADD', 'DEL'].map((verb) => ask({ verb, configuration: NETWORK })))
  expect(attachments()).toHaveLength(0)
})

test('an ADD maps a port only on the requested address of the host', async () => {
  const { ask, attachments } = await createCniFixture()
  const portMappings = [{ hostPort: 80, containerPort: 80, hostIP: '127.0.0.1' }]
  await ask({ verb: 'ADD', configuration: { ...NETWORK, runtimeConfig: { portMappings } } })
  expect(attachments()).toMatchObject([{ portMappings: [{ hostIp: '127.0.0.1' }] }])
})

describe('CHECK', () => {
  test('returns the expected interface settings', async () => {
    const { ask } = await createCniFixture()
    const added = await ask({ verb: 'ADD', configuration: NETWORK })
    const configuration = { ...NETWORK, prevResult: added.result }
    const { wiring } = added
    expect(await ask({ verb: 'CHECK', configuration })).toEqual({ kind: 'done', wiring })
  })

  test('fails for a container with no address or a different address', async () => {
    const { ask } = await createCniFixture()
    const unknown = await ask({ verb: 'CHECK', configuration: NETWORK })
    expect(unknown.error).toMatchObject({ cniVersion: '1.1.0', code: 3 })
    await ask({ verb: 'ADD', configuration: NETWORK })
    const configuration = { ...NETWORK, prevResult: { ips: [{ address: '9.0.1.200/24' }] } }
    expect((await ask({ verb: 'CHECK', configuration })).error?.code).toBe(7)
  })

  test.for([
    ['recovered', '9.0.1.2', undefined],
    ['recovered', '9.0.1.3', 3],
    ['cni', '9.0.1.2', 3],
  ] as const)(
    'accepts a record with another id only if it was recovered and has the address (%s, %s)',
    async ([runtime, address, code]) => {
      const { ask, addresses } = await createCniFixture()
      const other = { ...attachment('other', '9.0.1.2', []), runtime }
      addresses.attachmentsOf = () => [other]
      const configuration = { ...NETWORK, prevResult: { ips: [{ address: `${address}/24` }] } }
      expect((await ask({ verb: 'CHECK', configuration })).error?.code).toBe(code)
    },
  )
})

describe('GC', () => {
  test('releases unlisted attachments, except those of other runtimes', async () => {
    const { ask, attachments } = await createCniFixture()
    const mesos = { ...NETWORK, args: { 'org.apache.mesos': { network_info: { name: 'dcos' } } } }
    await ask({ verb: 'ADD', configuration: mesos, containerId: 'task' })
    for (const containerId of ['kept', 'gone']) {
      await ask({ verb: 'ADD', configuration: NETWORK, containerId })
    }
    const valid = [{ containerID: 'kept', ifname: 'eth0' }]
    const configuration = { ...NETWORK, 'cni.dev/valid-attachments': valid }
    const { released } = await ask({ verb: 'GC', configuration })
    expect(released).toEqual([{ containerId: 'gone', interfaceName: 'eth0' }])
    const left = attachments().map(({ containerId }) => containerId)
    expect(left).toEqual(['task', 'kept'])
  })

  test('rejects a missing list instead of treating it as empty', async () => {
    const { ask, attachments } = await createCniFixture()
    await ask({ verb: 'ADD', configuration: NETWORK })
    expect((await ask({ verb: 'GC', configuration: NETWORK })).error?.code).toBe(7)
    expect(attachments()).toHaveLength(1)
    const configuration = { ...NETWORK, 'cni.dev/valid-attachments': null }
    expect((await ask({ verb: 'GC', configuration })).released).toHaveLength(1)
  })
})

describe('a failure', () => {
  const mapping = { hostPort: 80, containerPort: 0 }
  const http = { hostPort: 80, containerPort: 80 }
  const withMappings = (...portMappings: object[]) => ({
    ...NETWORK,
    runtimeConfig: { portMappings },
  })
  test.for([
    ['a version of the future', 'ADD', { ...NETWORK, cniVersion: '9.0.0' }, 1],
    ['a container id with a slash', 'ADD', NETWORK, 4, 'a/b'],
    ['a very long container id', 'ADD', NETWORK, 4, 'a'.repeat(1000)],
    ['a host port 0', 'ADD', withMappings({ ...http, hostPort: 0 }), 7],
    ['an unknown protocol', 'ADD', withMappings({ ...http, protocol: 'icmp' }), 7],
    ['no JSON', 'ADD', '{', 7],
    ['a network without a name', 'ADD', { type: 'navstar-cni' }, 7],
    ['an unknown network', 'ADD', { ...NETWORK, name: 'other' }, 7],
    ['a port 0', 'ADD', { ...NETWORK, runtimeConfig: { portMappings: [mapping] } }, 7],
    ['an address that is none', 'ADD', { ...NETWORK, runtimeConfig: { ips: ['x'] } }, 7],
    ['an address of elsewhere', 'ADD', { ...NETWORK, runtimeConfig: { ips: ['9.1.0.1'] } }, 7],
    ['STATUS of an unknown network', 'STATUS', { ...NETWORK, name: 'other' }, 50],
    ['an unknown verb', 'UPDATE', NETWORK, 4],
  ] as const)(
    'has the error code of the specification: %s',
    async ([, verb, configuration, code, id]) => {
      const { ask, attachments } = await createCniFixture()
      const call = { verb, configuration, ...(id !== undefined && { containerId: id }) }
      const { kind, error } = await ask(call)
      expect({ kind, code: error?.code }).toEqual({ kind: 'failed', code })
      expect(error).toHaveProperty('details', expect.stringMatching(/\. \([A-Z_]+\)$/))
      expect(attachments()).toHaveLength(0)
    },
  )

  test('reports that the requested address is in use', async () => {
    const { ask } = await createCniFixture()
    const configuration = { ...NETWORK, runtimeConfig: { ips: ['9.0.1.5'] } }
    await ask({ verb: 'ADD', configuration })
    const { error } = await ask({ verb: 'ADD', configuration, containerId: 'c2' })
    expect(error).toMatchObject({ code: 101, msg: expect.stringContaining('9.0.1.5') })
  })
})

test.for([
  { count: 256, length: 1, kind: 'done' },
  { count: 257, length: 1, kind: 'failed' },
  { count: 1, length: 4096, kind: 'done' },
  { count: 1, length: 4097, kind: 'failed' },
])('an ADD with $count labels of $length characters is $kind', async ({ count, length, kind }) => {
  const { ask } = await createCniFixture()
  const labels = Array.from({ length: count }, (_, at) => ({
    key: `${at}`,
    value: 'x'.repeat(length),
  }))
  const args = { 'org.apache.mesos': { network_info: { name: 'dcos', labels: { labels } } } }
  expect(await ask({ verb: 'ADD', configuration: { ...NETWORK, args } })).toMatchObject({ kind })
})

describe('deferred DELs', () => {
  test('stay queued while they fail, and are not read while the plugin writes them', async () => {
    const { ask, server, addresses, attachments, queueDirectory } = await createCniFixture()
    await ask({ verb: 'ADD', configuration: NETWORK })
    await writeFile(
      join(queueDirectory, 'a.json'),
      buildRequestLine({ verb: 'DEL', configuration: NETWORK }),
    )
    await writeFile(join(queueDirectory, 'b.draft'), '{')
    vi.spyOn(addresses, 'detach').mockRejectedValueOnce(new Error('the disk is full'))
    await server.processDeferredDels()
    expect(attachments()).toHaveLength(1)
    await server.processDeferredDels()
    expect([attachments(), await readdir(queueDirectory)]).toEqual([[], ['b.draft']])
  })

  test('are processed and deleted before an address is allocated', async () => {
    const { ask, server, attachments, queueDirectory } = await createCniFixture()
    await ask({ verb: 'ADD', configuration: NETWORK })
    const file = join(queueDirectory, 'nv-c1.7.json')
    await writeFile(file, buildRequestLine({ verb: 'DEL', configuration: NETWORK }))
    await writeFile(join(queueDirectory, 'nv-c2.8.json'), 'broken')
    const configuration = { ...NETWORK, runtimeConfig: { ips: ['9.0.1.50'] } }
    const { result } = await ask({ verb: 'ADD', configuration })
    expect(result?.['ips']).toMatchObject([{ address: '9.0.1.50/24' }, {}])
    await server.processDeferredDels()
    expect(await readdir(queueDirectory)).toEqual([])
    expect(attachments()).toHaveLength(1)
  })
})

test.for(['docker', 'recovered'] as const)(
  'GC keeps an address of the runtime %s',
  async (runtime) => {
    const { ask, attachments, addresses } = await createCniFixture()
    await ask({ verb: 'ADD', configuration: NETWORK })
    const foreign = attachments().map((each) => ({ ...each, runtime }))
    vi.spyOn(addresses, 'attachmentsOf').mockReturnValue(foreign)
    const configuration = { ...NETWORK, 'cni.dev/valid-attachments': [] }
    expect((await ask({ verb: 'GC', configuration })).released).toEqual([])
  },
)
