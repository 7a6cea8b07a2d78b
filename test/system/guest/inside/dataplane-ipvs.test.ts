/**
 * Runs the conformance suites for the IPVS dataplane with one shared fixture. Started by
 * `test/system/guest/ipvs.test.ts` in a guest whose kernel has IPVS.
 */
// Must run first: IPVS keeps removed services until their connections end.
import '../../conformance/adoption.test.ts'
// Must run before later suites serve the ports that it expects to be refused.
import '../../conformance/ipvs.test.ts'
import '../../conformance/reach.test.ts'
import '../../conformance/choice.test.ts'
import '../../conformance/change.test.ts'
import '../../conformance/differential.test.ts'
import '../../conformance/repair.test.ts'
import '../../conformance/drains.test.ts'
import '../../conformance/kill-ipvs.test.ts'
// Must run last: it removes a container's path to the host.
import '../../conformance/isolated-namespace.test.ts'
import { beforeEach, expect, it } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { ADDRESSES, BRIDGE, UPLINK } from '../../conformance/network.ts'
import { service, tcp, udp } from '../../conformance/rig.ts'
import { useDataplaneFixture } from '../../conformance/use-rig.ts'

/** The IPVS cases. Those of the other dataplanes run on the machine's own kernel. */
const IS_IPVS = /^(dataplane ipvs|the ipvs dataplane)/

/**
 * The slow cases, which only `../ipvs-all.test.ts` runs: bridge netfilter, traffic shares over hundreds
 * of connections, further random tables, and killing the process at each step.
 */
const IS_SLOW = /on a bridge with|spreads|from a container$|is killed; |seed \d+[1-9]$/

beforeEach(({ task: { fullTestName: name }, skip }) => {
  skip(!IS_IPVS.test(name), 'reason: it is not about IPVS')
  skip(
    IS_SLOW.test(name) && process.env['ALL_IPVS'] !== '1',
    'reason: npm run test:release runs it',
  )
})

const rig = useDataplaneFixture({ kind: 'ipvs' }, (opened) => opened.serve('remote', 8080))

it.each([
  { family: 4, vip: '11.9.0.1', iptables: 'iptables-legacy', prefix: 24 },
  { family: 6, vip: 'fd01:c::901', iptables: 'ip6tables-legacy', prefix: 64 },
] as const)('dataplane ipvs serves containers that their host hides, v$family', async (way) => {
  const { family, vip, iptables, prefix } = way
  // Masquerade, as Mesos' bridge and Docker do.
  const hide = `-t nat -A POSTROUTING -s ${BRIDGE[family]}/${prefix} -o eth0 -j MASQUERADE`
  await execCommand('ip', [
    'netns',
    'exec',
    rig().sandbox.namespace('host'),
    iptables,
    ...hide.split(' '),
  ])
  const backend = [ADDRESSES.remote[family], 8080] as const
  await rig().put(service('tcp', [vip, 80], [backend]), service('udp', [vip, 80], [backend]))
  for (const to of [tcp(vip, 80), udp(vip, 80)]) {
    const { exchange, error } = await rig().at('c3').visit(to)
    expect(error).toBeUndefined()
    expect(exchange?.source).toEqual({ address: vip, port: 80 })
    expect(exchange?.client.address).toBe(UPLINK[family])
  }
})
