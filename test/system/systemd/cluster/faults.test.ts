/** The control-plane faults of the chaos test, on installed hosts whose tasks come from Docker. */
import { test } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { requireFeature } from '../../../feature.ts'
import { HOSTS, LoadedCluster } from './loaded-cluster.ts'

const signal = (name: string) =>
  `kill -${name} $(systemctl show --value --property=MainPID navstar)`

/** Host 1 holds the allocation store. */
const FAULTS = [
  { name: 'crash of the store’s daemon', hosts: [1], script: signal('KILL') },
  { name: 'crash of all daemons', hosts: HOSTS, script: signal('KILL') },
  {
    name: 'pause of a daemon',
    hosts: [2],
    script: `${signal('STOP')}; sleep 15; ${signal('CONT')}`,
  },
  {
    name: 'restart without the cluster’s journal',
    hosts: [3],
    script: 'systemctl stop navstar; rm /var/lib/navstar/cluster.journal; systemctl start navstar',
  },
  { name: 'restart of the DNS servers', hosts: HOSTS, script: 'systemctl restart navstar-dns' },
] as const

test.for(['ebpf', 'nftables'] as const)(
  'no request fails during control-plane faults on %s',
  { timeout: 900_000 },
  async (dataplane, ctx) => {
    for (const feature of ['root', dataplane, 'systemd', 'loop'] as const)
      await requireFeature(ctx, feature)
    const cluster = new LoadedCluster(await Lan.start(HOSTS.length))
    ctx.onTestFinished(() => cluster.close('faults'))
    const { lan } = cluster
    await cluster.start(lan.deb, dataplane)
    for (const { name, hosts, script } of FAULTS) {
      await Promise.all(hosts.map((number) => lan.host(number).sh(script)))
      await cluster.expectUndisturbed(name, dataplane)
    }
  },
)
