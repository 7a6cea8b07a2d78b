/** Tests navstar's rules next to those of Docker 28, which filters packets to a container's address. */
import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { FirewallSync } from '../../src/firewall/firewall.ts'
import type { HostLink } from '../../src/kernel/host-links.ts'
import { hostLinks } from '../kernel/links.ts'
import { ip, port } from '../l4lb/records.ts'

const BACKEND = { address: ip('172.17.0.2'), port: port(80), protocol: 'tcp' } as const
const DROP = '-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP'
const ACCEPT = '-A DOCKER ! -i m-lab -o m-lab -j ACCEPT'
const LINKS = hostLinks(
  { name: 'br-lan', kind: 'bridge', ports: [{ name: 'eth0' }] },
  { name: 'br-shop', kind: 'bridge' },
)

/** Returns the input of `iptables-restore` for a host with these rules. */
async function changesFor(raw: readonly string[], docker: readonly string[]): Promise<string> {
  const saved = [
    '*raw',
    ':PREROUTING ACCEPT',
    ...raw,
    'COMMIT',
    '*filter',
    ':DOCKER -',
    ...docker,
    'COMMIT',
  ]
  let restored = ''
  const links = new Table<string, HostLink>()
  links.update(LINKS.map((link) => [link.name, link]))
  const target = new FirewallSync({
    nftables: { generation: async () => 1 },
    inputs: () => ({ isComplete: true, bridges: ['m-'], vipRanges: [], endpoints: [] }),
    bridgeBackends: () => [BACKEND],
    links,
    run: async (command, _args, input = '') => {
      restored += input
      if (command === 'nft') return '{"nftables":[]}'
      return command === 'iptables-nft-save' ? saved.join('\n') : ''
    },
  })
  await target.observe()
  await target.apply(target.plan())
  return restored
}

test('leaves a host without these rules of Docker alone', async () => {
  expect(await changesFor(['-A PREROUTING -j NOTRACK'], [])).toBe('')
})

test('lets local containers reach a backend in spite of the raw table', async () => {
  const changes = await changesFor([DROP], [])
  expect(changes).toMatch(/^\*raw\n/)
  expect(changes).toContain('-A NAVSTAR-RAW -d 172.17.0.2 -i br-+ -p tcp --dport 80 -j ACCEPT')
  expect(changes).toMatch(/-I PREROUTING 1 .* -j NAVSTAR-RAW/)
})

test('leaves packets from an uplink to Docker’s rule, whatever its name', async () => {
  const rules = (await changesFor([DROP], [])).match(/(?<=-A NAVSTAR-RAW ).*/g)
  expect(rules?.slice(0, 2)).toEqual(['-i br-lan -j RETURN', expect.stringContaining('ACCEPT')])
})

test('removes its chain from the raw table after the last container', async () => {
  const jump = '-A PREROUTING -m comment --comment "navstar 1" -j NAVSTAR-RAW'
  expect(await changesFor([':NAVSTAR-RAW -', jump], [])).toContain('-X NAVSTAR-RAW')
})

test('skips the rule that accepts all packets to an overlay bridge, and recognizes its goto', async () => {
  const other = '-A DOCKER ! -i docker0 -o docker0 -j DROP'
  const [, goto] =
    /-I DOCKER 2 (-o m-\+ .* -g NAVSTAR-SKIP)/.exec(await changesFor([], [other, ACCEPT])) ?? []
  const installed = [
    ':NAVSTAR-SKIP -',
    other,
    `-A DOCKER ${goto}`,
    ACCEPT,
    '-A NAVSTAR-SKIP -j RETURN',
  ]
  expect(await changesFor([], installed)).toBe('')
})
