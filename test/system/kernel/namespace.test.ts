/**
 * Runs the contract suites against the real kernel, to confirm that the fakes model it correctly.
 */
import { readFile } from 'node:fs/promises'
import { expect, onTestFinished, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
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

const OWN = '/proc/sys/net/ipv4/ip_default_ttl'

sysctlsContract('settings of a namespace', async (ctx) => {
  const own = await readFile(OWN, 'utf8')
  onTestFinished(async () => {
    expect(await readFile(OWN, 'utf8'), 'the namespace of the process').toBe(own)
  })
  return (await freshNamespace(ctx)).sysctls
})
