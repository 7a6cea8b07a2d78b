/** Tests the behaviour that is specific to the IPVS dataplane. */
import { type ChildProcess, spawn } from 'node:child_process'
import { readFile } from 'node:fs/promises'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { type NetNamespace, openNamespace } from '../../../src/kernel/namespace.ts'
import { writeIp } from '../../../src/model/ip.ts'
import type { VipOptions } from '../../../src/model/vip.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { hasNftables } from './masquerade.ts'
import { ADDRESSES } from './network.ts'
import { ip } from './open-dataplane.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { itReportsPendingConnections, itReportsRefusals } from './pending-connections.ts'
import { type BackendTuple, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import type { Destination, Tally } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const SITES = ['c1', 'c2', 'c3'] as const
const { c1, c2, c3 } = ADDRESSES

/** The kernel updates IPVS counters every two seconds. */
const COUNTING = { timeout: WAIT_TIMEOUT_MS, interval: 50 }

describe('the ipvs dataplane', () => {
  let last = 0
  const fixture = useDataplaneFixture({ kind: 'ipvs' }, async (opened) => {
    for (const site of SITES) await opened.serve(site, 8080)
  })

  /** Programs a fresh VIP with these options. */
  async function serve(options: VipOptions, backends = all(4)): Promise<Destination> {
    const vip = tcp(`11.8.0.${++last}`, 80)
    const served = { ...service('tcp', [vip.address, 80], backends), options }
    expect(fixture().dataplane.unsupported(served)).toEqual([])
    await fixture().put(served)
    return vip
  }

  describe.each([
    { family: 4, vip: '11.8.1.1' },
    { family: 6, vip: 'fd01:c::811' },
  ] as const)('within 100 ms of a UDP backend that leaves, v$family', ({ family, vip }) => {
    const to = [udp(vip, 80), udp(vip, 80, false)]
    const served = (...sites: readonly (typeof SITES)[number][]) =>
      service(
        'udp',
        [vip, 80],
        sites.map((site) => [ADDRESSES[site][family], 8080]),
      )

    let entries: Entries
    beforeEach(async () => {
      entries = await Entries.open(fixture())
    })
    afterEach(() => entries.close())
    // The limit is 100 ms, extended on a busy machine in proportion to the duration of one read.
    const gone = async (address: string) => {
      const startMs = performance.now()
      const look = () => entries.to(address, vip)
      await look()
      const timeout = 100 + 20 * (performance.now() - startMs)
      await expect.poll(look, { interval: 5, timeout }).toBe(0)
    }

    it('deletes the entries of a removed backend and keeps the rest', async () => {
      await fixture().put(served('c1', 'c2'))
      const flows = await openFlows(fixture(), to, 12)
      await expect.poll(() => entries.to(c1[family], vip), { timeout: WAIT_TIMEOUT_MS }).toBe(24)
      const kept = await entries.to(c2[family], vip)
      await fixture().put(served('c2'))
      await gone(c1[family])
      await expect.poll(() => entries.to(c2[family], vip), { timeout: WAIT_TIMEOUT_MS }).toBe(kept)
      for (const flow of flows)
        expect((await fixture().at('host').say(flow)).server).toBe('c2:8080')
    })

    it('deletes the entries of a removed service', async () => {
      await fixture().put(served('c3'))
      await openFlows(fixture(), to, 4)
      await expect.poll(() => entries.to(c3[family], vip), { timeout: WAIT_TIMEOUT_MS }).toBe(16)
      await fixture().remove(served('c3'))
      await gone(c3[family])
    })
  })

  it('gives each backend the same number of connections with round-robin', async () => {
    const vip = await serve({ algorithm: 'rr' })
    const { servers, errors } = await fixture().at('host').visits(vip, 90)
    expect(errors).toEqual({})
    expect(servers).toEqual({ 'c1:8080': 30, 'c2:8080': 30, 'c3:8080': 30 })
  })

  it('balances by open connections and weight', async () => {
    const vip = await serve({ algorithm: 'least-conn' }, [
      [c1[4], 8080, 2],
      [c2[4], 8080, 1],
    ])
    await openFlows(fixture(), [vip], 9)
    const [first = 0, second = 0] = await actives(fixture(), vip)
    expect([first, second]).toEqual([6, 3])
  })

  it('keeps the maglev backend of a client across changes, unless it is draining', async () => {
    const vip = await serve({ algorithm: 'maglev' })
    const kept = await only(fixture(), vip)
    const spare = SITES.filter((site) => `${site}:8080` !== kept)
    const put = (backends: BackendTuple[]) =>
      fixture().put({
        ...service('tcp', [vip.address, 80], backends),
        options: { algorithm: 'maglev' },
      })
    await put(all(4).filter(([address]) => address !== ADDRESSES[spare[0] ?? 'c1'][4]))
    expect(await only(fixture(), vip)).toBe(kept)
    await put(all(4).map(([address, port]) => [address, port, isAt(address, kept) ? 0 : 1]))
    expect(await only(fixture(), vip)).not.toBe(kept)
  })

  it('keeps the affinity backend of a client, unless it is draining', async () => {
    const vip = await serve({ affinitySeconds: 60 })
    const kept = await only(fixture(), vip)
    await fixture().put({
      ...service(
        'tcp',
        [vip.address, 80],
        all(4).map(([address, port]) => [address, port, isAt(address, kept) ? 0 : 1]),
      ),
      options: { affinitySeconds: 60 },
    })
    expect(await only(fixture(), vip)).not.toBe(kept)
  })

  itReportsPendingConnections(fixture)
  itReportsRefusals(fixture, { isSlow: true })

  it('reports unsupported options', () => {
    const plain = service('tcp', ['11.8.9.9', 80], all(4))
    for (const options of [{ algorithm: 'p2c-ewma' }, { retrySeconds: 5 }] as const) {
      expect(fixture().dataplane.unsupported({ ...plain, options })).toHaveLength(1)
    }
  })

  it('counts connections and bytes, and adds none for a draining backend', async () => {
    const vip = await serve({}, [
      [c1[4], 8080],
      [c2[4], 8080],
    ])
    await fixture().at('host').visits(vip, 40)
    const counted = () => rowsOf(fixture(), vip)
    await expect.poll(async () => sum(await counted(), 'connections'), COUNTING).toBe(40)
    for (const { bytesToBackend, bytesFromBackend } of await counted()) {
      expect(bytesToBackend).toBeGreaterThan(20 * 100)
      expect(bytesFromBackend).toBeGreaterThan(20 * 100)
    }
    await fixture().put(
      service(
        'tcp',
        [vip.address, 80],
        [
          [c1[4], 8080, 0],
          [c2[4], 8080],
        ],
      ),
    )
    const at = async (address: string) =>
      (await counted()).find((row) => row.address === address)?.connections
    const before = await at(c1[4])
    await fixture().at('host').visits(vip, 40)
    await expect.poll(() => at(c2[4]), COUNTING).toBe(60)
    expect(await at(c1[4])).toBe(before)
  })

  it('resets mid-stream packets of an unknown connection', async () => {
    const vip = await serve({}, [[c1[4], 8080]])
    const [flow = ''] = await openFlows(fixture(), [vip], 1)
    await ipvsadm(fixture(), '-D', '-t', `${vip.address}:80`)
    const isKnown = async () => (await ipvsadm(fixture(), '-Lcn')).includes(` ${vip.address}:80 `)
    // Otherwise the new service would adopt the connection.
    await expect.poll(isKnown, { interval: 5, timeout: WAIT_TIMEOUT_MS }).toBe(false)
    await fixture().reconcile()
    await expect(fixture().at('host').say(flow)).rejects.toThrow(/ECONNRESET|EPIPE|ECLOSED/)
  })

  it('hides a process that listens on all addresses, if nftables is available', async () => {
    await fixture().serveAt('host', { address: '0.0.0.0', port: 8899 })
    const visit = await fixture().at('c1').visit(tcp('11.8.9.8', 8899))
    const isHidden = await hasNftables(fixture().sandbox)
    expect(visit.error).toBe(isHidden ? 'ECONNREFUSED' : undefined)
    expect((await fixture().at('c1').visit(tcp(ADDRESSES.host[4], 8899))).error).toBeUndefined()
  })
})

function all(family: 4 | 6): BackendTuple[] {
  return SITES.map((site) => [ADDRESSES[site][family], 8080])
}

function isAt(address: string, server: string | undefined): boolean {
  const site = SITES.find((each) => `${each}:8080` === server)
  return site !== undefined && ADDRESSES[site][4] === address
}

/** Opens long-lived flows from the host, with one exchange each. @returns their names */
async function openFlows(
  fixture: DataplaneFixture,
  destinations: readonly Destination[],
  count: number,
): Promise<string[]> {
  const names: string[] = []
  for (const to of destinations) {
    for (let index = 0; index < count; index++) {
      const flow = `${to.transport} ${to.address} ${index}`
      await fixture.at('host').call({ call: 'open', flow, ...to })
      await fixture.at('host').say(flow)
      names.push(flow)
    }
  }
  return names
}

/** Reads entries without starting a process, which would take longer than the time limit. */
class Entries {
  readonly #pid: number
  readonly #namespace: NetNamespace
  readonly #end: () => void

  private constructor(child: ChildProcess, namespace: NetNamespace) {
    this.#pid = child.pid ?? 0
    this.#namespace = namespace
    this.#end = () => void child.kill()
  }

  static async open({ sandbox: places }: DataplaneFixture): Promise<Entries> {
    const path = places.namespacePath('host')
    const child = spawn('nsenter', [`--net=${path}`, 'sleep', '600'], { stdio: 'ignore' })
    const entries = new Entries(child, await openNamespace(path))
    const isInside = async () => (await entries.#table()).startsWith('Pro')
    await expect.poll(isInside, { interval: 5, timeout: WAIT_TIMEOUT_MS }).toBe(true)
    return entries
  }

  /** Counts the IPVS and conntrack entries for the address. A changing list may miss some. */
  async to(address: string, vip: string): Promise<number> {
    const [from = '', to = ''] = [vip, address].map(hexOf)
    const lines = (await this.#table()).split('\n').filter((line) => line.startsWith('UDP'))
    const plain = lines.map((line) => line.replaceAll(/[[\]:]/g, '').toUpperCase())
    const found = plain.filter((line) => line.includes(` ${from} `) && line.includes(` ${to} `))
    const originalDestination = { address: ip(vip), port: 80 }
    const tracked = await this.#namespace.conntrack.entries([
      { protocol: 'udp', originalDestination, replySource: { address: ip(address), port: 8080 } },
    ])
    return found.length + tracked.length
  }

  close(): void {
    this.#end()
    this.#namespace.close()
  }

  #table(): Promise<string> {
    return readFile(`/proc/${this.#pid}/net/ip_vs_conn`, 'utf8').catch(() => '')
  }
}

/** Returns the single server that answers 20 requests from the neighbour of container 1. */
async function only(fixture: DataplaneFixture, vip: Destination): Promise<string | undefined> {
  const { servers, errors }: Tally = await fixture.at('host').visits(vip, 20)
  expect(errors).toEqual({})
  expect(Object.keys(servers)).toHaveLength(1)
  return Object.keys(servers)[0]
}

async function rowsOf(fixture: DataplaneFixture, { address }: Destination) {
  const key = serviceKeyOf(service('tcp', [address, 80], []) satisfies Service)
  return (await fixture.dataplane.statistics()).get(key) ?? []
}

async function actives(
  fixture: DataplaneFixture,
  vip: Destination,
): Promise<(number | undefined)[]> {
  const rows = [...(await rowsOf(fixture, vip))].sort((left, right) =>
    left.address < right.address ? -1 : 1,
  )
  return rows.map(({ activeConnections }) => activeConnections)
}

function sum(rows: Awaited<ReturnType<typeof rowsOf>>, name: 'connections'): number {
  return rows.reduce((total, { [name]: count = 0 }) => total + count, 0)
}

/** Formats like `/proc/net/ip_vs_conn`, without brackets and colons. */
function hexOf(address: string): string {
  const bytes = Buffer.alloc(address.includes(':') ? 16 : 4)
  writeIp(ip(address), bytes, 0)
  return bytes.toString('hex').toUpperCase()
}

function ipvsadm(fixture: DataplaneFixture, ...args: readonly string[]): Promise<string> {
  return inHost(fixture, 'ipvsadm', ...args)
}

function inHost(
  { sandbox: places }: DataplaneFixture,
  ...command: readonly string[]
): Promise<string> {
  return execCommand('nsenter', [`--net=${places.namespacePath('host')}`, ...command])
}
