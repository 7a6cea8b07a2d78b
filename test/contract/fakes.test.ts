/** Runs the kernel contract suites against the in-memory fakes. */
import { expect, test } from 'vitest'
import { FakeBpfContent, FakeBpfMap } from '../../testbed/fakes/bpf-map.ts'
import { FakeConntrack } from '../../testbed/fakes/conntrack.ts'
import { FakeIpvs } from '../../testbed/fakes/ipvs.ts'
import { FakeNftables } from '../../testbed/fakes/nftables.ts'
import { FakeRouteTables } from '../../testbed/fakes/routes.ts'
import { FakeSysctls } from '../../testbed/fakes/sysctls.ts'
import { ARRAY_SHAPE, bpfMapContract, HASH_SHAPE } from './bpf-map-contract.ts'
import { conntrackContract } from './conntrack-contract.ts'
import { ONE, PREPARATION, set, TWO, WEB } from './ipvs-cases.ts'
import { ipvsContract } from './ipvs-contract.ts'
import { SCRIPT } from './nftables-cases.ts'
import { nftablesContract } from './nftables-contract.ts'
import { addPairs, deleteKeys, TABLE } from './nftables-steps.ts'
import { routesContract } from './routes-contract.ts'
import { sysctlsContract } from './sysctls-contract.ts'

bpfMapContract('a BPF map in memory', async () => {
  const hash = new FakeBpfContent(HASH_SHAPE)
  const array = new FakeBpfContent({ ...ARRAY_SHAPE, kind: 'array' })
  return {
    hash: new FakeBpfMap(hash),
    foreign: new FakeBpfMap(hash),
    array: new FakeBpfMap(array),
  }
})
conntrackContract('tracked connections in memory', async () => {
  const conntrack = new FakeConntrack()
  return { conntrack, insert: (entry) => conntrack.insert(entry) }
})
ipvsContract('IPVS in memory', async () => new FakeIpvs())
nftablesContract('nf_tables in memory', async () => new FakeNftables())
routesContract(
  'routes in memory',
  async () => new FakeRouteTables({ links: [], addresses: [], routes: [] }),
)
sysctlsContract('settings in memory', async () => new FakeSysctls({ 'ipv4/ip_default_ttl': '64' }))

test('fake IPVS reports the counters that a test sets and keeps them when the destination changes', async () => {
  const ipvs = new FakeIpvs()
  await ipvs.apply(PREPARATION)
  ipvs.count(WEB, ONE, { activeConnections: 2, statistics: { connections: 5 } })
  ipvs.count(WEB, { ...ONE, port: 1 }, { activeConnections: 1 })
  await ipvs.apply([set(WEB, { ...ONE, weight: 0 })])
  const destinations = (await ipvs.observe()).flatMap((service) => service.destinations)
  expect(destinations.find(({ address }) => address === ONE.address)).toMatchObject({
    weight: 0,
    activeConnections: 2,
    statistics: { connections: 5, incomingBytes: 0 },
  })
  expect(destinations.find(({ address }) => address === TWO.address)).toMatchObject({
    statistics: { connections: 0 },
  })
})

test('a full fake set rejects new elements until some are deleted', async () => {
  const nftables = new FakeNftables({ m: 2 })
  const answers = async (...steps: Parameters<FakeNftables['transaction']>[0]) =>
    (await nftables.transaction(steps)).map(({ name }) => name).join(' ')
  await nftables.load(TABLE, SCRIPT)
  expect(await answers(addPairs('m', [1, 1], [2, 2]))).toBe('OK')
  expect(await answers(addPairs('m', [2, 2]))).toBe('OK')
  expect(await answers(addPairs('m', [3, 3]))).toBe('ENFILE')
  expect(await answers(deleteKeys('m', 1), addPairs('m', [3, 3]))).toBe('OK OK')
})
