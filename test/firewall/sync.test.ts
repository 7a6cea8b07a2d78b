import { expect, test } from 'vitest'
import { FirewallSync } from '../../src/firewall/firewall.ts'

const DOCKER = '*filter\n:FORWARD DROP [0:0]\nCOMMIT\n'

test.each([
  ['iptables-nft-save', ['table inet a', 'table inet b']],
  ['iptables-nft-restore', ['table inet a', 'table inet b']],
  ['nft -j list chains', ['iptables-nft']],
  ['nft -j -t list table inet a', ['iptables-nft', 'table inet b']],
])(
  'a failure of %s fails the round, and the other firewalls are updated',
  async (failing, others) => {
    const chain = { family: 'inet', name: 'c', type: 'filter', hook: 'forward', policy: 'drop' }
    let isBusy = true
    const updated: string[] = []
    const target = new FirewallSync({
      nftables: { generation: async () => 1 },
      inputs: () => ({ isComplete: true, bridges: ['m-'], vipRanges: [], endpoints: [] }),
      run: async (command, args) => {
        if (isBusy && [command, ...args].join(' ').startsWith(failing)) throw new Error('busy')
        if (command.startsWith('iptables-nft')) return DOCKER
        if (command !== 'nft') throw Object.assign(new Error(command), { code: 'ENOENT' })
        const tables = ['a', 'b'].filter((table) => args.includes('chains') || args.includes(table))
        return JSON.stringify({ nftables: tables.map((table) => ({ chain: { ...chain, table } })) })
      },
      onUpdated: ({ table }) => updated.push(table.name),
    })
    const round = () => target.observe().then(() => target.apply(target.plan()))
    expect(await round()).toMatchObject([
      { code: 'FIREWALL_REFUSED', message: expect.stringContaining('busy') },
    ])
    expect(updated).toEqual(others)
    isBusy = false
    expect(await round()).toEqual([])
  },
)

test('does not list the backends on a host whose firewall drops nothing', async () => {
  const target = new FirewallSync({
    nftables: { generation: async () => 1 },
    inputs: () => expect.unreachable(),
    run: async (command) =>
      command === 'nft' ? '{"nftables":[]}' : DOCKER.replace('DROP', 'ACCEPT'),
  })
  await target.observe()
  expect(await target.poll()).toBe(true)
})

const KILLED = new Error('iptables-nft-save: exit 1: ')
const UNPARSABLE = new Error('iptables-nft-save: exit 1: Parsing nftables rule failed')

// A native rule in a table of iptables would make iptables refuse the whole table from then on.
test.each([
  ['ran just before Docker created it', ['', DOCKER], ['iptables-nft']],
  ['is killed', [KILLED], ['failure']],
  ['calls it incompatible', ["# Table `filter' is incompatible"], ['table ip filter']],
  ['cannot parse it', [UNPARSABLE], ['table ip filter']],
])('chooses the tool for table ip filter if iptables-save %s', async (_, results, tables) => {
  const chain = { family: 'ip', table: 'filter', name: 'FORWARD', type: 'filter', hook: 'forward' }
  let reads = 0
  const target = new FirewallSync({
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
  })
  await target.observe()
  expect(target.plan().map((step) => ('table' in step ? step.table.name : 'failure'))).toEqual(
    tables,
  )
})

test('leaves the raw table to iptables after iptables-restore has given it an output chain', async () => {
  const chains = [{ name: 'OUTPUT', type: 'filter', hook: 'output' }, { name: 'NAVSTAR-RAW' }]
  const nftables = chains.map((chain) => ({ chain: { ...chain, family: 'ip', table: 'raw' } }))
  const target = new FirewallSync({
    nftables: { generation: async () => 1 },
    inputs: () => ({ isComplete: true, bridges: ['m-'], vipRanges: [], endpoints: [] }),
    bridgeBackends: () => [],
    run: async (command) =>
      command === 'nft' ? JSON.stringify({ nftables }) : '*raw\n:NAVSTAR-RAW - [0:0]\nCOMMIT\n',
  })
  await target.observe()
  expect(new Set(target.plan().map((step) => 'table' in step && step.table.syntax))).toEqual(
    new Set(['iptables']),
  )
})

/** Returns a host with iptables. Each round returns the input of `iptables-restore`. */
function hostWith(rules: string) {
  return async (isComplete: boolean) => {
    let script = ''
    const target = new FirewallSync({
      nftables: { generation: async () => 1 },
      inputs: () => ({ isComplete, bridges: ['m-'], vipRanges: [], endpoints: [] }),
      run: async (command, _, input = '') => {
        if (!command.startsWith('iptables-nft'))
          throw Object.assign(new Error(command), { code: 'ENOENT' })
        script += input
        return DOCKER.replace('COMMIT', `${rules}COMMIT`)
      },
    })
    await target.observe()
    await target.apply(target.plan())
    return script
  }
}

test('installs missing accept rules at once, but replaces existing ones only when all inputs are known', async () => {
  const installed = await hostWith('')(false)
  const jump = /^-[AI] FORWARD (?:\d+ )?(.*-j NAVSTAR)$/m.exec(installed)?.[1]
  expect(jump).toBeDefined()
  const restart = hostWith(
    `:NAVSTAR - [0:0]\n-A FORWARD ${jump}\n-A NAVSTAR -d 10.1.2.3/32 -j ACCEPT\n`,
  )
  expect(await restart(false)).toBe('')
  expect(await restart(true)).toContain(':NAVSTAR ')
})
