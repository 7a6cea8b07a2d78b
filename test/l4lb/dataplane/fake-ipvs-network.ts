/** An in-memory kernel for the IPVS dataplane. Its state outlives the dataplanes opened on it. */

import { buildIpvsService, type IpvsOperation } from '../../../src/kernel/ipvs.ts'
import {
  IPVS_ROUTE_PROTOCOL,
  listRequiredSysctls,
} from '../../../src/l4lb/dataplane/ipvs/host-setup.ts'
import { IpvsDataplane } from '../../../src/l4lb/dataplane/ipvs/ipvs.ts'
import { FakeConntrack } from '../../../testbed/fakes/conntrack.ts'
import { FakeIpvs } from '../../../testbed/fakes/ipvs.ts'
import { FakeNftables } from '../../../testbed/fakes/nftables.ts'
import { FakeRouteTables } from '../../../testbed/fakes/routes.ts'
import { FakeSysctls } from '../../../testbed/fakes/sysctls.ts'
import { ip } from '../records.ts'
import { RANGES } from './fake-ebpf.ts'

const NODE_IP = ip('10.0.0.1')

/** A third-party service at an address inside a VIP range. */
const FOREIGN = buildIpvsService({
  key: { protocol: 'tcp', address: ip('11.0.0.1'), port: 8443 },
  scheduler: 'rr',
})

/** A fake network namespace with the node IP on eth0. */
export class FakeIpvsNetwork {
  readonly ipvs: FakeIpvs = new FakeIpvs()
  readonly nftables: FakeNftables = new FakeNftables()
  readonly conntrack: FakeConntrack = new FakeConntrack()
  readonly sysctls: FakeSysctls
  readonly routes: FakeRouteTables
  /** Called after every IPVS operation that a dataplane applies. */
  onOperation: () => Promise<void> = async () => undefined
  /** The size of the largest batch that a dataplane passed to the kernel. */
  mostAtOnce = 0

  constructor() {
    const off = listRequiredSysctls().map(({ name, value }) => [name, value === '0' ? '1' : '0'])
    this.sysctls = new FakeSysctls(Object.fromEntries(off))
    const link = { isUp: true, isLoopback: false, mtu: 1500 }
    this.routes = new FakeRouteTables({
      links: [
        { ...link, index: 1, name: 'lo', isLoopback: true },
        { ...link, index: 2, name: 'eth0' },
      ],
      addresses: [
        { linkIndex: 1, address: ip('127.0.0.1'), prefixLength: 8, scope: 254 },
        { linkIndex: 1, address: ip('::1'), prefixLength: 128, scope: 254 },
        { linkIndex: 2, address: NODE_IP, prefixLength: 24, scope: 0 },
        { linkIndex: 2, address: ip('fd0a::1'), prefixLength: 64, scope: 0 },
      ],
      routes: [
        {
          destination: '192.0.2.7/32',
          linkIndex: 1,
          table: 255,
          protocol: 4,
          scope: 254,
          type: 2,
        },
      ],
    })
  }

  /** Opens a new dataplane, as a restarted daemon would. */
  dataplane(): IpvsDataplane {
    const { ipvs, nftables, sysctls, routes, conntrack } = this
    const stepped = {
      version: () => ipvs.version(),
      observe: () => ipvs.observe(),
      tcpTimeoutSeconds: () => ipvs.tcpTimeoutSeconds(),
      setTcpTimeout: (seconds: number) => ipvs.setTcpTimeout(seconds),
      apply: async (operations: readonly IpvsOperation[]) => {
        this.mostAtOnce = Math.max(this.mostAtOnce, operations.length)
        const results = []
        for (const operation of operations) {
          results.push(...(await ipvs.apply([operation])))
          await this.onOperation()
        }
        return results
      },
    }
    const kernel = { ipvs: stepped, nftables, sysctls, routes, conntrack }
    return new IpvsDataplane(
      { ...kernel, watch: () => undefined, close: () => undefined },
      { ranges: RANGES, nodeIp: () => NODE_IP },
    )
  }

  /** Creates third-party services. */
  async prepareForeign(): Promise<void> {
    await this.ipvs.apply([{ kind: 'newService', service: FOREIGN }])
  }

  /** Serializes the third-party objects, for comparison. */
  async foreign(): Promise<string> {
    const services = (await this.ipvs.observe()).filter(
      ({ schedulerFlags }) => (schedulerFlags & 4) === 0,
    )
    const routes = (await this.routes.routes()).filter(
      ({ protocol }) => protocol !== IPVS_ROUTE_PROTOCOL,
    )
    return JSON.stringify([services, routes])
  }

  /** The destinations of our routes, sorted. */
  async ownRoutes(): Promise<string[]> {
    const routes = await this.routes.routes()
    const own = routes.filter(({ protocol }) => protocol === IPVS_ROUTE_PROTOCOL)
    return own.map(({ destination }) => destination).sort()
  }
}
