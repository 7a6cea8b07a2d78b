/**
 * Tests the boundary of host 1. The fixture has no tunnel, so the containers of host 2 stand for a
 * neighbour that forges cluster addresses, and the routes to them for routes from DHCP.
 */
import { beforeEach, expect, test } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { formatTable, type NftTableSpec } from '../../../../src/kernel/nftables-table.ts'
import { toHostPrefix } from '../../../../src/model/cidr.ts'
import type { IpFamily } from '../../../../src/model/ip.ts'
import {
  type Boundary,
  buildBootTable,
  buildBoundaryTable,
} from '../../../../src/overlay/policy/boundary-rules.ts'
import { ip } from '../../../l4lb/records.ts'
import { usePolicyFixture } from './fixture.ts'
import { addressOf, HOSTS, NETWORKS, networkNamed, type Site } from './network.ts'

const FAMILIES = [4, 6] as const
const OPEN = networkNamed('open')
const CLOSED: Boundary = {
  prefixes: NETWORKS.flatMap((name) => networkNamed(name).ranges.map(({ cidr }) => cidr)),
  routedClients: [],
}
const fixture = usePolicyFixture()
let port = 100

function run(site: Site, script: string, input?: string): Promise<string> {
  return execCommand(
    'nsenter',
    [`--net=${fixture().places.namespace(site)}`, 'bash', '-ec', script],
    input,
  )
}

// The fixture's node IPs are IPv4, so its containers would be masqueraded towards the hosts on IPv6.
beforeEach(async () => {
  const nodes = HOSTS.map((host) => addressOf(host, 6)).join()
  for (const host of HOSTS) {
    await fixture().host(host).scope.close()
    await run(host, `nft add element inet navstar-overlay nodes6 '{ ${nodes} }'`)
  }
})

async function load(table: NftTableSpec): Promise<void> {
  const { name, sets } = table
  const uplink = 'uplinks' in sets ? `add element ${name} uplinks { eth0 }` : ''
  await run(
    'h1',
    'cat | nft -f -',
    `table ${name}; delete table ${name}\n${formatTable(table)}${uplink}\n`,
  )
}

/** Sends one datagram on each path, such as `h2 open-h1`. Returns the paths on which it is not dropped. */
async function listOpen(family: IpFamily, paths: readonly string[]): Promise<readonly string[]> {
  const open: string[] = []
  const readDrops = () =>
    run('h1', `nft list table ${family === 4 ? 'ip' : 'ip6'} navstar-boundary`)
  for (const path of paths) {
    const [from, to] = path.split(' ') as [Site, Site]
    const table = `table inet seen${++port}`
    await run(
      to,
      `nft '${table} { chain in { type filter hook input priority 0; udp dport ${port} counter drop; }; }'`,
    )
    const hasArrived = async () => (await run(to, `nft list ${table}`)).includes('packets 1 ')
    const drops = await readDrops()
    await run(from, `echo >/dev/udp/${addressOf(to, family)}/${port} || true`)
    const hasEnded = async () => (await hasArrived()) || (await readDrops()) !== drops
    await expect.poll(hasEnded, { timeout: 20_000, message: path }).toBe(true)
    if (await hasArrived()) open.push(path)
  }
  return open
}

const ALWAYS = ['h2 h1', 'h1 h2', 'h1 open-h1', 'open-h1 other-h1', 'open-h1 out']
const ROUTED = ['h2 open-h1', 'open-h1 h2']
const NEVER = ['open-h2 open-h1', 'open-h2 h1', 'open-h1 open-h2', 'h1 open-h2']

test.for(FAMILIES)(
  'cluster addresses pass an uplink only for routed clients (IPv%i)',
  async (family) => {
    const paths = [...ALWAYS, ...ROUTED, ...NEVER]
    await load(buildBoundaryTable(family, CLOSED))
    expect(await listOpen(family, paths)).toEqual(ALWAYS)
    for (const routedClients of [[toHostPrefix(ip(addressOf('h2', family)))], undefined]) {
      await load(buildBoundaryTable(family, { ...CLOSED, routedClients }))
      expect(await listOpen(family, paths)).toEqual([...ALWAYS, ...ROUTED])
    }
  },
)

test.for(FAMILIES)('the table for the boot also isolates networks (IPv%i)', async (family) => {
  const red = { ...networkNamed('red'), isIsolated: true, allows: [OPEN.name] } as const
  await load(buildBootTable(family, CLOSED, [OPEN, networkNamed('other'), red]))
  const open = [...ALWAYS, 'open-h1 red-h1']
  const closed = [...ROUTED, ...NEVER, 'red-h1 open-h1', 'other-h1 red-h1']
  expect(await listOpen(family, [...open, ...closed])).toEqual(open)
})
