import { expect, test } from 'vitest'
import { distinguishesUntrackedUdp } from '../../src/firewall/host-table.ts'

test.each([
  ['-A INPUT -p udp -m state --state NEW -m udp --dport 64000 -j ACCEPT', true],
  ['-A OUTPUT -m conntrack --ctstate NEW,ESTABLISHED -j ACCEPT', true],
  ['-A INPUT -m conntrack --ctstate INVALID,UNTRACKED -j DROP', true],
  ['-A INPUT -p udp -m conntrack --ctstate NEW,UNTRACKED -j ACCEPT', false],
  ['-A INPUT -p tcp -m conntrack --ctstate NEW -j ACCEPT', false],
  ['-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT', false],
])('%s needs tracked tunnel packets: %s', (rule, expected) => {
  expect(distinguishesUntrackedUdp(`*filter\n${rule}\nCOMMIT\n`)).toBe(expected)
})

test.each([
  ['udp', 'new', true],
  ['udp', ['new', 'untracked'], false],
  ['tcp', 'new', false],
])(
  'an nft rule for %s in state %j needs tracked tunnel packets: %s',
  (protocol, right, expected) => {
    const port = { op: '==', left: { payload: { protocol, field: 'dport' } }, right: 64_000 }
    const state = { op: 'in', left: { ct: { key: 'state' } }, right }
    const rule = { expr: [{ match: port }, { match: state }, { accept: null }] }
    expect(distinguishesUntrackedUdp(JSON.stringify({ nftables: [{ rule }] }))).toBe(expected)
  },
)
