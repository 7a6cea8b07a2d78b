import { expect, test } from 'vitest'
import { silentLog } from '../../src/base/log.ts'
import { HostFirewallReconciler } from '../../src/firewall/firewall.ts'

const DOCKER = '*filter\n:FORWARD DROP [0:0]\nCOMMIT\n'

test('retries a firewall that cannot be read, and logs the failure once', async () => {
  let isBusy = true
  const warnings: string[] = []
  const target = new HostFirewallReconciler({
    nftables: { generation: async () => 1 },
    inputs: () => ({ isComplete: true, bridges: ['m-'], vipRanges: [], endpoints: [] }),
    run: async (command) => {
      if (command === 'nft') return '{"nftables":[]}'
      if (command !== 'iptables-nft-save')
        throw Object.assign(new Error(command), { code: 'ENOENT' })
      if (isBusy) throw new Error('exit 4: resource busy')
      return DOCKER
    },
    log: { ...silentLog, warn: (message) => void warnings.push(message) },
  })
  await target.observe()
  expect(await target.audit()).toBe(true)
  expect(warnings).toHaveLength(1)
  isBusy = false
  expect(await target.audit()).toBe(false)
  expect(target.plan()).toHaveLength(1)
})

test('does not list the backends on a host whose firewall drops nothing', async () => {
  const target = new HostFirewallReconciler({
    nftables: { generation: async () => 1 },
    inputs: () => expect.unreachable(),
    run: async (command) =>
      command === 'nft' ? '{"nftables":[]}' : DOCKER.replace('DROP', 'ACCEPT'),
    log: silentLog,
  })
  await target.observe()
  expect(await target.audit()).toBe(true)
})

const KILLED = new Error('iptables-nft-save: exit 1: ')
const UNPARSABLE = new Error('iptables-nft-save: exit 1: Parsing nftables rule failed')

// A native rule in a table of iptables would make iptables refuse the whole table from then on.
test.each([
  ['ran just before Docker created it', ['', DOCKER], ['iptables-nft']],
  ['is killed', [KILLED], []],
  ['calls it incompatible', ["# Table `filter' is incompatible"], ['table ip filter']],
  ['cannot parse it', [UNPARSABLE], ['table ip filter']],
])('chooses the tool for table ip filter if iptables-save %s', async (_, results, tables) => {
  const chain = { family: 'ip', table: 'filter', name: 'FORWARD', type: 'filter', hook: 'forward' }
  let reads = 0
  const target = new HostFirewallReconciler({
    nftables: { generation: async () => 1 },
    inputs: () => ({ isComplete: true, bridges: ['m-'], vipRanges: [], endpoints: [] }),
    run: async (command) => {
      if (command === 'nft')
        return JSON.stringify({ nftables: [{ chain: { ...chain, policy: 'drop' } }] })
      if (command !== 'iptables-nft-save')
        throw Object.assign(new Error(command), { code: 'ENOENT' })
      const result = results[reads++] ?? results.at(-1) ?? ''
      if (result instanceof Error) throw result
      return result
    },
    log: silentLog,
  })
  await target.observe()
  expect(target.plan().map(({ table }) => table.name)).toEqual(tables)
})
