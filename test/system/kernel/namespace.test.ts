/**
 * Runs the contract suites against the real kernel, to confirm that the fakes model it correctly.
 */
import { readFile } from 'node:fs/promises'
import { expect, onTestFinished, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { mayChangeLinks, readLinks } from '../../../src/kernel/host-links.ts'
import { conntrackContract } from '../../contract/conntrack-contract.ts'
import { nftablesContract } from '../../contract/nftables-contract.ts'
import { routesContract } from '../../contract/routes-contract.ts'
import { sysctlsContract } from '../../contract/sysctls-contract.ts'
import { freshNamespace } from './fresh-namespace.ts'
import { insertConntrack } from './insert-conntrack.ts'

conntrackContract('tracked connections of the kernel', async (ctx) => {
  const { conntrack, path } = await freshNamespace(ctx, 'conntrack')
  return { conntrack, insert: (entry) => insertConntrack(path, entry) }
})

nftablesContract(
  'nf_tables of the kernel',
  async (ctx) => (await freshNamespace(ctx, 'nftables')).nftables,
)

routesContract('routes of a namespace', async (ctx) => (await freshNamespace(ctx)).routes)

test.for(['ingress', 'egress'])(
  'lists a clsact qdisc only once it has an %s filter',
  async (hook, ctx) => {
    const { linkPrograms, path } = await freshNamespace(ctx)
    const tc = (command: string) =>
      execCommand('nsenter', [`--net=${path}`, 'sh', '-c', `tc ${command}`])
    await tc('qdisc add dev lo clsact')
    expect(await linkPrograms.qdiscs()).not.toContainEqual([1, 'clsact'])
    await tc(`filter add dev lo ${hook} bpf bytecode '1,6 0 0 0'`)
    expect(await linkPrograms.qdiscs()).toContainEqual([1, 'clsact'])
  },
)

test('reports changes to firewalls, but not those that every container causes', async (ctx) => {
  const { watchFirewalls, path } = await freshNamespace(ctx, 'nftables')
  const subjects: string[] = []
  watchFirewalls(({ subject }) => subjects.push(subject))
  const others = ['ip raw', 'ip6 nat', 'inet navstar', 'bridge navstar-ports']
  await expect
    .poll(async () => {
      const script = [...others, 'ip filter'].map(
        (table) => `add table ${table}\ndelete table ${table}`,
      )
      await execCommand('nsenter', [`--net=${path}`, 'nft', '-f', '-'], script.join('\n'))
      return new Set(subjects)
    })
    .toEqual(new Set(['ip filter']))
})

test('ignores the bridge ports of containers and their events', async (ctx) => {
  const { watch, routes, path } = await freshNamespace(ctx)
  const ip = (script: string) =>
    execCommand('nsenter', [`--net=${path}`, 'ip', '-batch', '-'], script)
  await ip('link add docker0 address 02:00:00:00:00:01 type bridge\n')
  const before = await readLinks(routes)
  const subjects: string[] = []
  watch((event) => mayChangeLinks(event) && subjects.push(event.subject))
  await routes.links() // The subscription is active before any later read.
  await ip('link add veth01234ab master docker0 type veth peer name veth56789cd\n')
  await ip('address add fe80::1/64 dev veth01234ab nodad\n')
  expect((await readLinks(routes)).map(({ name }) => name)).toEqual(before.map(({ name }) => name))
  await ip('route add blackhole default\n')
  await expect.poll(() => subjects).toEqual(['0.0.0.0/0'])
})

const OWN = '/proc/sys/net/ipv4/ip_default_ttl'

sysctlsContract('settings of a namespace', async (ctx) => {
  const own = await readFile(OWN, 'utf8')
  onTestFinished(async () => {
    expect(await readFile(OWN, 'utf8'), 'the namespace of the process').toBe(own)
  })
  return (await freshNamespace(ctx)).sysctls
})
