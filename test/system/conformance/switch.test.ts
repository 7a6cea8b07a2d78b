import { beforeEach, describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import type { ConntrackApi, ConntrackFilter } from '../../../src/kernel/conntrack.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { requireFeature } from '../../feature.ts'
import { insertConntrack } from '../kernel/insert-conntrack.ts'
import { ADDRESSES, type Site, UPLINK } from './network.ts'
import { ip } from './open-dataplane.ts'
import { openFlow, probeFlow } from './outcomes.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { openRetiredAt, SwitchingFixture, sweepAt } from './switching.ts'
import type { Destination, Tally } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

/** `npm run soak -- --switches` raises this to 50. */
const SWITCHES = Number(process.env['SWITCHES'] ?? 2)

/** On a heavily loaded two-core machine, a switch and 400 exchanges take several seconds. */
const TIMEOUT_MS = 60_000 + SWITCHES * 10_000

const CLIENTS = ['host', 'c2'] as const
const BACKENDS = ['c1', 'c3', 'remote'] as const
const WEB = tcp('11.5.0.1', 80)
const IDLE_VIP = tcp('11.5.0.9', 80)
const IDLE = service('tcp', [IDLE_VIP.address, IDLE_VIP.port], [[ADDRESSES.remote[4], 8080]])

/** The number of flows that each client keeps open, half of them through each dataplane. */
const GROUPS: Readonly<Record<string, { readonly to: Destination; readonly count: number }>> = {
  tcp: { to: WEB, count: 60 },
  tcp6: { to: tcp('fd01:c::501', 80), count: 20 },
  udp: { to: udp('11.5.0.1', 80), count: 10 },
  'udp unconnected': { to: udp('11.5.0.1', 80, false), count: 10 },
}
const DATAPLANES = ['ebpf', 'nftables'] as const

describe('switching dataplanes', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, async (opened) => {
    for (const site of [...BACKENDS, 'host'] as const) await opened.serve(site, 8080)
  })
  let switched: SwitchingFixture
  /** Below the ephemeral port range. */
  let nextPort = 20_001
  beforeEach(async (ctx) => {
    await requireFeature(ctx, 'nftables')
    switched ??= new SwitchingFixture(fixture())
    await switched.serve(...services())
  })

  const title = `breaks no open connection and fails no new one over ${SWITCHES} switches`
  it(title, { timeout: TIMEOUT_MS }, async () => {
    for (const dataplane of DATAPLANES) {
      if (dataplane !== switched.dataplane.kind) await switched.switchTo(dataplane)
      await openFlows(fixture(), dataplane)
    }
    const before = await talk(fixture())
    for (let count = 1; count <= SWITCHES; count++) {
      const next = count % 2 === 0 ? 'nftables' : 'ebpf'
      await expectServedDuring(fixture(), () => switched.switchTo(next))
      expect(await talk(fixture()), `after switch ${count} to ${switched.dataplane.kind}`).toEqual(
        before,
      )
    }
  })

  it.each(CLIENTS)(
    'does not give a new connection of %s the source port of an open one',
    async (client) => {
      const port = await openIdle(client)
      await switched.switchTo('nftables')
      expect(await trackedPorts(fixture(), client, TO_REMOTE), 'tracked').toContain(port)
      // The kernel detaches programs with a delay. Until then, both would be the same connection.
      const agent = fixture().at(client)
      const answer = async () => {
        const { exchange, error } = await agent.visit({ ...IDLE_VIP, localPort: port })
        return error ?? exchange?.server
      }
      let server: string | undefined
      const isDetached = async () => {
        server = await answer()
        return server !== 'EADDRNOTAVAIL'
      }
      await expect.poll(isDetached, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe(true)
      expect(server).toBe('remote:8080')
      expect((await agent.say(`idle ${port}`)).server).toBe('remote:8080')
    },
  )

  it('replaces a closed conntrack entry that holds the reply tuple of an open connection', async (ctx) => {
    await requireFeature(ctx, 'conntrack')
    const port = await openIdle('c2')
    const address = ip(ADDRESSES.c2[4])
    await insertConntrack(fixture().sandbox.namespacePath('host'), {
      protocol: 'tcp',
      original: {
        source: { address, port: 999 },
        destination: IDLE,
      },
      reply: { source: REMOTE, destination: { address, port } },
      isOver: true,
      timeoutSeconds: 120,
    })
    await switched.switchTo('nftables')
    expect((await fixture().at('c2').say(`idle ${port}`)).server).toBe('remote:8080')
  })

  it('finds UDP sockets whose backend was removed while another dataplane was active', async () => {
    const [address, port] = ['11.5.0.9', 80]
    const serve = (site: Site) => {
      const served = service('udp', [address, port], [[ADDRESSES[site][4], 8080]])
      return switched.serve(served).then(() => served)
    }
    const outcome = () => probeFlow(fixture(), 'left', 'c2')
    if (switched.dataplane.kind !== 'ebpf') await switched.switchTo('ebpf')
    await serve('c1')
    expect(await openFlow(fixture(), 'left', { client: 'c2', ...udp(address, port) })).toBe(
      'c1:8080',
    )
    await switched.switchTo('nftables')
    const served = await serve('remote')
    expect(await outcome()).toBe('c1:8080')
    await switched.switchTo('ebpf')
    await switched.dataplane.terminateStaleFlows([served])
    await expect.poll(outcome, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe('remote:8080')
  })

  it.each([
    { client: 'c2', from: 'ebpf', to: 'nftables' },
    { client: 'outsider', from: 'ebpf', to: 'nftables' },
    { client: 'outsider', from: 'nftables', to: 'ebpf' },
  ] as const)(
    'moves a UDP flow of $client that $from balanced when its backend is removed',
    async (cell) => {
      const { client, from, to } = cell
      const port = nextPort++
      const on = (site: Site) => service('udp', ['11.5.0.8', port], [[ADDRESSES[site][4], 8080]])
      const outcome = () => probeFlow(fixture(), `${port}`, client)
      if (switched.dataplane.kind !== from) await switched.switchTo(from)
      await switched.serve(on('c1'))
      expect(await openFlow(fixture(), `${port}`, { client, ...udp('11.5.0.8', port) })).toBe(
        'c1:8080',
      )
      await switched.switchTo(to)
      await switched.serve(on('c3'))
      const key = serviceKeyOf(on('c1'))
      await switched.dataplane.terminateConnections(
        on('c1').backends.map((backend) => ({ key, backend })),
      )
      const retired = await openRetiredAt(from, fixture().sandbox.paths, [on('c3')])
      const moved = async () => {
        await retired.handOverStaleFlows?.() // The kernel detaches programs with a delay.
        return outcome()
      }
      await expect.poll(moved, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe('c3:8080')
      retired.close()
    },
  )

  it('keeps the table while it translates the source port of an open connection', async () => {
    const agent = fixture().at('c2')
    const open = (flow: string) => agent.call({ call: 'open', flow, ...IDLE_VIP, localPort })
    // A connection to a remote backend would be masqueraded, and so could not collide.
    const onHost = service('tcp', [IDLE_VIP.address, IDLE_VIP.port], [[ADDRESSES.host[4], 8080]])
    const localPort = nextPort++
    if (switched.dataplane.kind !== 'nftables') await switched.switchTo('nftables')
    await switched.serve(onHost)
    const passesTable = async () => {
      await agent.visit(IDLE_VIP)
      return (await trackedPorts(fixture(), 'c2', TO_IDLE)).length > 0
    }
    // The kernel detaches programs with a delay.
    await expect.poll(passesTable, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe(true)
    await open('first')
    await switched.switchTo('ebpf')
    await open('second') // Conntrack treats it as another connection with the same endpoints.
    await forgetTracked(fixture(), TO_IDLE)
    expect(await sweepAt('nftables', fixture().sandbox.paths, [onHost])).toBe(false)
    await agent.say('second')
    expect((await agent.say('second')).server).toBe('host:8080')
  })

  /** Opens flow `idle <port>` through eBPF while conntrack is off. @returns the client's port */
  async function openIdle(client: Site): Promise<number> {
    if (switched.dataplane.kind !== 'ebpf') await switched.switchTo('ebpf')
    await sweepAt('nftables', fixture().sandbox.paths)
    await switched.serve(IDLE)
    const localPort = nextPort++
    const flow = `idle ${localPort}`
    await fixture()
      .at(client)
      .call({ call: 'open', flow, ...IDLE_VIP, localPort })
    await fixture().at(client).say(flow)
    const isIdle = () => isSilent(fixture(), client, localPort)
    await expect.poll(isIdle, { interval: 10, timeout: WAIT_TIMEOUT_MS }).toBe(true)
    // The kernel stops tracking shortly after the table is deleted.
    await forgetTracked(fixture(), TO_REMOTE)
    return localPort
  }
})

/** True once the connection has been idle long enough that its last ACK has been sent. */
async function isSilent(
  fixture: DataplaneFixture,
  client: Site,
  localPort: number,
): Promise<boolean> {
  const namespace = `--net=${fixture.sandbox.namespacePath(client)}`
  const shown = await execCommand('nsenter', [namespace, 'ss', '-tniH', `sport = :${localPort}`])
  return Number(/lastrcv:(\d+)/.exec(shown)?.[1] ?? 0) > 100
}

const REMOTE = { address: ip(ADDRESSES.remote[4]), port: 8080 }
/** The filter for direct connections to the remote backend. */
const TO_REMOTE: ConntrackFilter = { protocol: 'tcp', originalDestination: REMOTE }
const TO_IDLE: ConntrackFilter = { protocol: 'tcp', originalDestination: IDLE }

/** Returns the client ports of the tracked direct connections. */
async function trackedPorts(
  fixture: DataplaneFixture,
  client: Site,
  flow: ConntrackFilter,
): Promise<number[]> {
  const entries = await withTracking(fixture, (conntrack) => conntrack.entries([flow]))
  const address = ip(client === 'host' ? UPLINK[4] : ADDRESSES[client][4])
  const sources = entries.map(({ original }) => original.source)
  return sources.filter((source) => source.address === address).map(({ port }) => port)
}

async function forgetTracked(fixture: DataplaneFixture, flow: ConntrackFilter): Promise<void> {
  await withTracking(fixture, (conntrack) => conntrack.delete([flow]))
}

async function withTracking<T>(
  fixture: DataplaneFixture,
  use: (conntrack: ConntrackApi) => Promise<T>,
): Promise<T> {
  const namespace = await openNamespace(fixture.sandbox.namespacePath('host'))
  try {
    return await use(namespace.conntrack)
  } finally {
    namespace.close()
  }
}

function services(): Service[] {
  const on = (family: 4 | 6) =>
    BACKENDS.map((site): [string, number] => [ADDRESSES[site][family], 8080])
  return [
    service('tcp', ['11.5.0.1', 80], on(4)),
    service('udp', ['11.5.0.1', 80], on(4)),
    service('tcp', ['fd01:c::501', 80], on(6)),
  ]
}

/** Opens new connections continuously in the background. None of them may fail. */
async function expectServedDuring(
  fixture: DataplaneFixture,
  work: () => Promise<void>,
): Promise<void> {
  for (const client of CLIENTS) await fixture.at(client).flood(WEB)
  await work()
  const tallies = await Promise.all(CLIENTS.map((client) => fixture.at(client).endFlood()))
  for (const { servers, errors } of tallies) {
    expect(errors).toEqual({})
    expect(Object.keys(servers)).toHaveLength(BACKENDS.length)
  }
}

/** Opens all groups from all clients. */
async function openFlows(fixture: DataplaneFixture, dataplane: string): Promise<void> {
  for (const client of CLIENTS) {
    for (const [group, { to, count }] of Object.entries(GROUPS)) {
      await fixture.at(client).openMany(`${dataplane} ${group}`, count, to)
    }
  }
}

/**
 * Runs an exchange on each open flow. An unconnected socket may reach a different server each time.
 * @returns the responses per server and the errors, by client and group
 */
async function talk(fixture: DataplaneFixture): Promise<Record<string, Tally>> {
  const tallies: Record<string, Tally> = {}
  for (const client of CLIENTS) {
    for (const group of DATAPLANES.flatMap((dataplane) => groupsOf(dataplane))) {
      const { servers, errors } = await fixture.at(client).sayAll(group)
      const total = Object.values(servers).reduce((sum, count) => sum + count, 0)
      const isConnected = !group.endsWith('unconnected')
      tallies[`${client} ${group}`] = { servers: isConnected ? servers : { any: total }, errors }
    }
  }
  return tallies
}

function groupsOf(dataplane: string): string[] {
  return Object.keys(GROUPS).map((group) => `${dataplane} ${group}`)
}
