import { describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { openPinnedMap } from '../../../src/kernel/bpf.ts'
import type { BackendStats } from '../../../src/l4lb/dataplane/dataplane.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { formatEndpoint, type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2, remote } = ADDRESSES

/** A port on the remote host that drops all packets, so a SYN to it is never answered. */
const SILENT_PORT = 81
const SILENCE = `table inet silence { chain input { type filter hook input priority 0; tcp dport ${SILENT_PORT} drop; }; }`

describe.each(['ebpf', 'nftables'] as const)('dataplane %s', (kind) => {
  const fixture = useDataplaneFixture({ kind }, (opened) => opened.serve('c1', 8080))

  it('reports traffic every time it resumes', async () => {
    let calls = 0
    await fixture().dataplane.onTraffic?.(() => calls++)
    await fixture().put(service('tcp', ['11.7.1.4', 80], [[c1[4], 8080]]))
    calls = 0 // nftables cannot detect traffic until its table exists.
    for (let round = 0; round < 3; round++) {
      const before = calls
      await fixture().at('c2').visit(tcp('11.7.1.4', 80))
      await expect.poll(() => calls, { timeout: WAIT_TIMEOUT_MS }).toBeGreaterThan(before)
    }
  })
})

describe('statistics of the ebpf dataplane', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, async (opened) => {
    for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
  })

  it.each([
    { what: 'v4', vip: '11.7.0.1', family: 4 },
    { what: 'v6', vip: 'fd01:c::701', family: 6 },
    { what: 'v4 of a v6 socket', vip: '11.7.0.2', to: '::ffff:11.7.0.2', family: 4 },
  ] as const)('count connections, times and bytes: $what', async ({ vip, family, ...rest }) => {
    const to = tcp('to' in rest ? rest.to : vip, 80)
    const backends = [c1, c2].map((site) => [site[family], 8080] as const)
    const served = service('tcp', [vip, 80], backends)
    await fixture().put(served)
    expect((await fixture().at('c2').visits(to, 100)).errors).toEqual({})
    await expect
      .poll(async () => sum(await rows(fixture(), served), 'activeConnections'), {
        timeout: WAIT_TIMEOUT_MS,
      })
      .toBe(0)
    const counted = await rows(fixture(), served)
    expect(sum(counted, 'connections')).toBe(100)
    expect(sum(counted, 'failures')).toBe(0)
    expect(sum(counted, 'pendingConnections')).toBe(0)
    for (const { connections = 0, connectTimes = [], bytesFromBackend = 0 } of counted) {
      expect(connections).toBeGreaterThan(20)
      expect(connectTimes.reduce((total, count) => total + count)).toBe(connections)
      // Each response has more than 30 bytes.
      expect(bytesFromBackend).toBeGreaterThan(connections * 30)
    }
  })

  it('count the bytes of a connection exactly', async () => {
    const served = service('tcp', ['11.7.0.3', 80], [[c1[4], 8080]])
    await fixture().put(served)
    const client = fixture().at('c2')
    await client.call({ call: 'open', flow: 'bytes', ...tcp('11.7.0.3', 80) })
    const words = [await client.say('bytes'), await client.say('bytes'), await client.say('bytes')]
    const [open] = await rows(fixture(), served)
    expect(open).toMatchObject({ connections: 1, activeConnections: 1, bytesToBackend: 0 })
    await client.call({ call: 'hangUp', flow: 'bytes' })
    await expect
      .poll(async () => (await rows(fixture(), served))[0]?.activeConnections, {
        timeout: WAIT_TIMEOUT_MS,
      })
      .toBe(0)
    const [closed] = await rows(fixture(), served)
    const said = ({ server, client: seen }: (typeof words)[number]) =>
      `${JSON.stringify({ server, client: seen })}\n`.length
    expect(closed?.bytesToBackend).toBe(2 * 'again\n'.length)
    const received = words.reduce((total, each) => total + said(each), 0)
    // The peer's FIN also consumes a sequence number, and may or may not have arrived.
    expect([received, received + 1]).toContain(closed?.bytesFromBackend)
  })

  it('count refused connections as failures', async () => {
    const served = service('tcp', ['11.7.1.1', 80], [[c1[4], 9]])
    await fixture().put(served)
    const tally = await fixture().at('c2').visits(tcp('11.7.1.1', 80), 20)
    expect(tally.errors).toEqual({ ECONNREFUSED: 20 })
    const [row] = await rows(fixture(), served)
    expect(row).toMatchObject({ connections: 20, failures: 20, activeConnections: 0 })
    expect(row).toMatchObject({ pendingConnections: 0, bytesToBackend: 0, bytesFromBackend: 0 })
  })

  it('keep no entry of a socket whose connect() fails before its SYN', async () => {
    const served = service('tcp', ['11.7.1.9', 80], [['203.0.113.9', 8080]])
    await fixture().put(served)
    const inside = `--net=${fixture().sandbox.namespacePath('c2')}`
    await execCommand('nsenter', [inside, 'ip', 'route', 'add', 'unreachable', '203.0.113.9'])
    const tally = await fixture().at('c2').visits(tcp('11.7.1.9', 80), 5)
    expect(tally.errors).toEqual({ EHOSTUNREACH: 5 })
    await expect
      .poll(() => openConnections(fixture(), '11.7.1.9'), { timeout: WAIT_TIMEOUT_MS })
      .toBe(0)
  })

  it('count pending, retransmitted and timed-out connections', async () => {
    const namespace = `--net=${fixture().sandbox.namespacePath('remote')}`
    await execCommand('nsenter', [namespace, 'nft', SILENCE])
    const served = service('tcp', ['11.7.1.2', 80], [[remote[4], SILENT_PORT]])
    await fixture().put(served)
    const visit = fixture()
      .at('host')
      .visit({ ...tcp('11.7.1.2', 80), timeoutMs: 1_500 })
    const row = async () => (await rows(fixture(), served))[0]
    await expect
      .poll(async () => (await row())?.pendingConnections, { timeout: WAIT_TIMEOUT_MS })
      .toBe(1)
    expect((await row())?.activeConnections).toBe(1)
    expect((await visit).error).toBe('ETIMEDOUT')
    await expect.poll(async () => (await row())?.failures, { timeout: WAIT_TIMEOUT_MS }).toBe(1)
    const { retransmits, pendingConnections, activeConnections } = (await row()) ?? {}
    expect(retransmits).toBeGreaterThanOrEqual(1)
    expect([pendingConnections, activeConnections]).toEqual([0, 0])
  })

  it('measure the quiet time of a backend from its first pending connection', async () => {
    await execCommand('nsenter', [
      `--net=${fixture().sandbox.namespacePath('remote')}`,
      'nft',
      SILENCE,
    ])
    const served = service('tcp', ['11.7.1.3', 80], [[remote[4], SILENT_PORT]])
    await fixture().put(served)
    const startMs = performance.now()
    const visit = fixture()
      .at('host')
      .visit({ ...tcp('11.7.1.3', 80), timeoutMs: 500 })
    const quietMs = async () => (await rows(fixture(), served))[0]?.quietMs ?? 0
    await expect.poll(quietMs, { timeout: WAIT_TIMEOUT_MS }).toBeGreaterThan(100)
    expect(await quietMs()).toBeLessThan(performance.now() - startMs)
    await visit
  })

  it.each([true, false])('count UDP flows, connected: %s', async (isConnected) => {
    const address = isConnected ? '11.7.2.1' : '11.7.2.2'
    const served = service('udp', [address, 80], [[c1[4], 8080]])
    await fixture().put(served)
    await fixture()
      .at('c2')
      .visits(udp(address, 80, isConnected), 25)
    const flow = { call: 'open', flow: address, ...udp(address, 80, isConnected) } as const
    await fixture().at('c2').call(flow)
    for (let count = 0; count < 5; count++) await fixture().at('c2').say(address)
    expect(await rows(fixture(), served)).toEqual([{ address: c1[4], port: 8080, connections: 26 }])
  })

  it('stay constant for a draining backend', async () => {
    const vip = tcp('11.7.3.1', 80)
    const backends = (weight: number) =>
      [
        [c1[4], 8080, weight],
        [c2[4], 8080],
      ] as const
    await fixture().put(service('tcp', ['11.7.3.1', 80], backends(1)))
    await fixture().at('host').visits(vip, 50)
    const served = service('tcp', ['11.7.3.1', 80], backends(0))
    await fixture().put(served)
    const connections = async () =>
      byEndpoint(await rows(fixture(), served), `${c1[4]}:8080`)?.connections
    const before = await connections()
    expect(before).toBeGreaterThan(0)
    await fixture().at('host').visits(vip, 200)
    expect(await connections()).toBe(before)
  })

  it('survive a restart of the dataplane and changes to the service', async () => {
    const served = service('tcp', ['11.7.4.1', 80], [[c1[4], 8080]])
    await fixture().put(served)
    await fixture().at('c2').visits(tcp('11.7.4.1', 80), 30)
    await fixture().dataplane.close()
    fixture().adopt(await fixture().openDataplane())
    await fixture().put({
      ...served,
      backends: service(
        'tcp',
        ['11.7.4.1', 80],
        [
          [c1[4], 8080, 3],
          [c2[4], 8080],
        ],
      ).backends,
    })
    const row = byEndpoint(await rows(fixture(), served), `${c1[4]}:8080`)
    expect(row?.connections).toBe(30)
  })

  it('are deleted with the backend, and not recreated by a connection that closes later', async () => {
    const both = service('tcp', ['11.7.5.1', 80], [[c1[4], 8080]])
    await fixture().put(both)
    const client = fixture().at('host')
    await client.call({ call: 'open', flow: 'late', ...tcp('11.7.5.1', 80) })
    await client.say('late')
    expect(await measured(fixture(), c1[4], '11.7.5.1')).toBe(1)
    await fixture().put(service('tcp', ['11.7.5.1', 80], [[c2[4], 8080]]))
    expect(await measured(fixture(), c1[4], '11.7.5.1')).toBe(0)
    await fixture().put(both)
    await client.call({ call: 'open', flow: 'new', ...tcp('11.7.5.1', 80) })
    await client.say('new')
    await client.call({ call: 'hangUp', flow: 'late' })
    await client.visits(tcp('11.7.5.1', 80), 5)
    await expect
      .poll(() => openConnections(fixture(), '11.7.5.1'), { timeout: WAIT_TIMEOUT_MS })
      .toBe(1)
    expect((await rows(fixture(), both))[0]).toMatchObject({ connections: 6, activeConnections: 1 })
    await client.call({ call: 'hangUp', flow: 'new' })
    await fixture().remove(both)
    await expect
      .poll(() => openConnections(fixture(), '11.7.5.1'), { timeout: WAIT_TIMEOUT_MS })
      .toBe(0)
    expect(await measured(fixture(), c1[4], '11.7.5.1')).toBe(0)
  })
})

async function rows(fixture: DataplaneFixture, served: Service): Promise<readonly BackendStats[]> {
  return (await fixture.dataplane.statistics()).get(serviceKeyOf(served)) ?? []
}

function byEndpoint(found: readonly BackendStats[], endpoint: string) {
  return found.find((row) => formatEndpoint(row) === endpoint)
}

function sum(
  found: readonly BackendStats[],
  name: Exclude<keyof BackendStats, 'address' | 'port' | 'connectTimes' | 'isRefusing'>,
): number {
  return found.reduce((total, { [name]: count = 0 }) => total + count, 0)
}

/** Reads a backend's counters directly from the kernel, bypassing the dataplane. */
async function measured(fixture: DataplaneFixture, backend: string, vip: string): Promise<number> {
  return entriesWith(fixture, { name: 'measures', part: 'keys' }, [vip, backend])
}

async function openConnections(fixture: DataplaneFixture, vip: string): Promise<number> {
  return entriesWith(fixture, { name: 'connections', part: 'values' }, [vip])
}

/** Counts the entries of a pinned map that contain these IPv4 addresses. */
async function entriesWith(
  { sandbox: places }: DataplaneFixture,
  { name, part }: { readonly name: string; readonly part: 'keys' | 'values' },
  addresses: readonly string[],
): Promise<number> {
  const map = await openPinnedMap(`${places.pinDirectory}/${LAYOUT_VERSION}/${name}`)
  const { [part]: packed } = await map.dump()
  map.close()
  const sizeBytes = part === 'keys' ? 40 : 56
  const texts = Array.from({ length: packed.length / sizeBytes }, (_, index) =>
    Buffer.from(packed.subarray(index * sizeBytes, (index + 1) * sizeBytes)).toString('hex'),
  )
  const wanted = addresses.map((text) => Buffer.from(text.split('.').map(Number)).toString('hex'))
  return texts.filter((text) => wanted.every((address) => text.includes(address))).length
}
