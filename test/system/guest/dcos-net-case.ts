/**
 * The nftables dataplane in front of IPVS services like those of dcos-net, with a remote backend.
 * navstar uses another port of that backend, so a response shows which of the two translated the connection.
 */
import assert from 'node:assert/strict'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { parseIpvsFlows } from '../../../src/migration/ipvs-flows.ts'
import { DcosNetDataplane } from '../../../src/migration/retire.ts'
import type { MigrationPhase } from '../../../src/model/migration.ts'
import { inHost } from '../conformance/damage.ts'
import { ADDRESSES } from '../conformance/network.ts'
import { ip } from '../conformance/open-dataplane.ts'
import { DataplaneFixture, service, tcp, udp } from '../conformance/rig.ts'

const [VIP, VIP6] = ['10.66.0.1', 'fd66::1']
const FLOWS = Object.entries({ tcp: tcp(VIP, 80), udp: udp(VIP, 80), tcp6: tcp(VIP6, 80) })
const DESTINATIONS = [
  [`-t ${VIP}:80`, `${ADDRESSES.remote[4]}:8080`],
  [`-u ${VIP}:80`, `${ADDRESSES.remote[4]}:8080`],
  [`-t [${VIP6}]:80`, `[${ADDRESSES.remote[6]}]:8080`],
]
const REUSED = { ...tcp(VIP, 80), localPort: 5000 }

const SET_UP = `
  ipvsadm --restore <<END
${DESTINATIONS.map(([vip, backend]) => `-A ${vip} -s wlc\n-a ${vip} -r ${backend} -m`).join('\n')}
-A -t 10.66.0.9:80 -s wlc
END
  echo 1 >/proc/sys/net/ipv4/vs/conntrack
  iptables -t nat -I POSTROUTING -m ipvs --ipvs --vdir ORIGINAL --vmethod MASQ -j MASQUERADE
  ip -batch - <<END
link add minuteman up type dummy
route add local ${VIP} dev minuteman table local
route add local ${VIP6} dev lo table local
route add ${VIP6} dev minuteman
END`

const DELETE_DESTINATIONS = DESTINATIONS.map(([vip, backend]) => `ipvsadm -d ${vip} -r ${backend}`)

/** @throws AssertionError if a connection breaks, or the wrong objects are removed */
export async function retireDcosNet(): Promise<void> {
  const rig = await DataplaneFixture.open({ kind: 'nftables' })
  await migrate(rig).finally(() => rig.close())
}

async function migrate(rig: DataplaneFixture): Promise<void> {
  const client = rig.at('c1')
  const kernel = await openNamespace(rig.sandbox.paths.hostNamespace)
  const dcosNet = new DcosNetDataplane(kernel, [])
  const shell = (script: string) => inHost(rig, 'sh', '-fec', script)
  const readFlows = async () => parseIpvsFlows(await shell('cat /proc/net/ip_vs_conn'))
  const protect = async (phase: MigrationPhase) => dcosNet.protect(await readFlows(), phase)
  const expectOpenFlows = async () => {
    for (const [flow] of FLOWS) assert.equal((await client.say(flow)).server, 'remote:8080', flow)
  }
  await rig.serve('remote', 8080, 8081)
  await shell(SET_UP)
  for (const [flow, to] of FLOWS) await client.call({ call: 'open', flow, ...to })
  await expectOpenFlows()
  await client.visit(REUSED)

  await protect('serve')
  await rig.put(
    service('tcp', [VIP, 80], [[ADDRESSES.remote[4], 8081]]),
    // navstar would move a UDP flow whose backend it does not know.
    service(
      'udp',
      [VIP, 80],
      [
        [ADDRESSES.remote[4], 8081],
        [ADDRESSES.remote[4], 8080, 0],
      ],
    ),
    service('tcp', [VIP6, 80], [[ADDRESSES.remote[6], 8081]]),
  )
  await expectOpenFlows()
  for (const [, to] of FLOWS) assert.equal((await client.visit(to)).exchange?.server, 'remote:8081')
  assert.equal((await client.visit(REUSED)).exchange?.server, 'remote:8080', 'a reused source port')

  await protect('handover')
  await shell(DELETE_DESTINATIONS.join('\n'))
  await expectOpenFlows()
  await dcosNet.sweep(await readFlows(), ip(ADDRESSES.host[4]))
  await expectOpenFlows()

  await dcosNet.sweep([], ip(ADDRESSES.host[4]))
  await dcosNet.protect([], 'finished')
  assert.equal(await shell('ipvsadm --save -n'), '-A -t 10.66.0.9:80 -s wlc\n')
  assert.doesNotMatch(await shell('ip link; ip route show table all'), /minuteman|local fd66::1/)
  kernel.close()
}
