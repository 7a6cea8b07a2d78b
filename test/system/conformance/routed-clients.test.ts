/** The client filter in front of each dataplane. `remote` is a machine that routes to the host. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { withHealth } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import { CLIENTS_TABLE, startClientFilter } from '../../../src/firewall/client-filter.ts'
import type { FirewallInputs } from '../../../src/firewall/rules.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { findOwnedTable } from '../../../src/kernel/owned.ts'
import { parseCidr } from '../../../src/model/cidr.ts'
import type { Member, NodeId } from '../../../src/model/node.ts'
import { serviceKeyOf } from '../../../src/model/vip.ts'
import { ip, port, record } from '../../l4lb/records.ts'
import { ADDRESSES } from './network.ts'
import { type ClientSite, DATAPLANES, service, tcp, udp } from './rig.ts'
import { type Destination, SILENCE_MS } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, host, remote } = ADDRESSES
/** A named and a literal VIP of each IP version. */
const VIPS = ['11.8.0.1', '198.18.8.1', 'fd01:c::801', 'fd88::1']
const SERVICES = VIPS.flatMap((vip) =>
  (['tcp', 'udp'] as const).map((protocol) =>
    service(protocol, [vip, 80], [[c1[vip.includes(':') ? 6 : 4], 8080]]),
  ),
)
const TO_VIPS = VIPS.flatMap((vip) => [tcp(vip, 80), udp(vip, 80)])
const TO_CONTAINER = Object.values(c1).map((address) => tcp(address, 8080))
const TO_ALL = [...TO_VIPS, ...TO_CONTAINER]

const cidrs = (...texts: string[]) => texts.flatMap((text) => parseCidr(text) ?? [])

function tableOf<K extends string, V>(rows: readonly V[], keyOf: (row: V) => K): Table<K, V> {
  const table = new Table<K, V>()
  table.replace(new Map(rows.map((row) => [keyOf(row), row])))
  return table
}

describe.each(DATAPLANES)('the %s dataplane behind the client filter', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of ['c1', 'remote'] as const) await opened.serve(site, 8080)
    await opened.put(...SERVICES)
  })

  /** Programs the filter and stops its loop, so that the assertions hold without a daemon. */
  async function program(inputs: Partial<FirewallInputs>): Promise<void> {
    const scope = new Scope(console.error)
    const kernel = scope.own(await openNamespace(fixture().sandbox.paths.hostNamespace))
    const ctx = { clock: systemClock, random: systemRandom, log: silentLog, scope }
    const filter = startClientFilter(withHealth(ctx), kernel, {
      services: tableOf(SERVICES, serviceKeyOf),
      backends: new Table(),
      vipRanges: cidrs('11.0.0.0/8', 'fd01:c::/64'),
      bridges: ['c0'],
      nodeIp: () => ip(host[4]),
      resolver: { tracked: [], untracked: [] },
      routedClients: [],
      ...inputs,
    })
    await filter.guardPolicies().finally(() => scope.close())
  }

  async function removeFilter(): Promise<void> {
    const kernel = await openNamespace(fixture().sandbox.paths.hostNamespace)
    for await (const { remove } of findOwnedTable(kernel, CLIENTS_TABLE)) await remove()
    kernel.close()
  }

  async function expectOpen(client: ClientSite, targets: readonly Destination[]): Promise<void> {
    for (const to of targets)
      expect((await fixture().at(client).visit(to)).error, JSON.stringify(to)).toBeUndefined()
  }

  async function expectClosed(targets: readonly Destination[]): Promise<void> {
    for (const to of targets) {
      const { error } = await fixture()
        .at('remote')
        .visit({ ...to, timeoutMs: SILENCE_MS })
      expect(error, JSON.stringify(to)).toBe('ETIMEDOUT')
    }
  }

  it('serves another machine only if routed-clients lists it', async () => {
    onTestFinished(removeFilter)
    await program({ routedClients: cidrs('10.97.0.0/24', 'fd97::/64') })
    await expectClosed(TO_ALL)
    for (const client of ['host', 'c3'] as const) await expectOpen(client, TO_ALL)
    await expectOpen('c1', [tcp(remote[4], 8080), udp(remote[6], 8080)])

    // A restarted daemon does not know the literal VIPs at first.
    await program({ routedClients: cidrs('10.97.0.0/24', 'fd97::/64'), services: new Table() })
    await expectClosed([tcp('198.18.8.1', 80)])

    await program({ routedClients: cidrs('10.98.0.0/24', '::/0') })
    await expectOpen('remote', TO_ALL)
  })

  it('lets only members route to a backend outside the overlay', async () => {
    onTestFinished(removeFilter)
    const backend = record({ address: ip(c1[4]), port: port(8080), nodeIp: ip(host[4]) })
    const inputs = { bridges: [], backends: tableOf([backend], ({ key }) => key) }
    await program(inputs)
    await expectClosed([tcp(c1[4], 8080)])
    const member = { state: 'alive', endpoint: { address: ip(remote[4]) } } as Member
    await program({ ...inputs, members: tableOf([member], () => 'remote' as NodeId) })
    await expectOpen('remote', [tcp(c1[4], 8080)])
  })
})
