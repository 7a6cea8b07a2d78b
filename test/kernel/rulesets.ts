/** Every table that navstar can load, with every feature on. The keys name the files in `rulesets/`. */
import { declareForwardingTable } from '../../src/dns/resolver/former-clients.ts'
import { buildResolverTable } from '../../src/dns/resolver/ruleset.ts'
import { declareClientFilter } from '../../src/firewall/client-filter.ts'
import { CONNECTION_MARKS } from '../../src/firewall/connection-marks.ts'
import { declareTable as declareIngress } from '../../src/ingress/ruleset.ts'
import type { NftTableSpec } from '../../src/kernel/nftables-table.ts'
import { IPVS_HELPER_TABLE } from '../../src/l4lb/dataplane/ipvs/nft-rules.ts'
import { RETIRED_TABLE } from '../../src/l4lb/dataplane/nftables/retire.ts'
import { BALANCER_TABLE } from '../../src/l4lb/dataplane/nftables/ruleset.ts'
import { buildFlowTable } from '../../src/migration/ipvs-flows.ts'
import { parseCidr } from '../../src/model/cidr.ts'
import { declareTable as declareEncryption } from '../../src/overlay/encryption/ruleset.ts'
import { buildBootTable, buildBoundaryTable } from '../../src/overlay/policy/boundary-rules.ts'
import { FORWARDING_GUARD } from '../../src/overlay/policy/forwarding.ts'
import { PORT_SECURITY_TABLE } from '../../src/overlay/policy/port-security-rules.ts'
import { buildOverlayTable } from '../../src/overlay/policy/ruleset.ts'
import { ip } from '../l4lb/records.ts'
import { network } from '../overlay/policy/facts.ts'

const PREFIXES = ['192.0.2.0/24', '2001:db8::/32'].flatMap((text) => parseCidr(text) ?? [])
const OPEN = network('open', '9.1.0.0/16')
const RANGES = ['9.0.0.0/8', '11.0.0.0/8', ...Array.from({ length: 9 }, (_, at) => `fd0${at}::/64`)]
const BOUNDARY = {
  prefixes: RANGES.flatMap((text) => parseCidr(text) ?? []),
  routedClients: PREFIXES,
}
const toServer = (address: string) => ({ address: ip(address), port: 53 })

export const RULESETS: Readonly<Record<string, NftTableSpec>> = {
  balancer: BALANCER_TABLE,
  'balancer-retired': RETIRED_TABLE,
  ipvs: IPVS_HELPER_TABLE,
  overlay: buildOverlayTable({ usesIpvs: true }),
  boundary: buildBoundaryTable(4, BOUNDARY),
  'boundary-at-boot': buildBootTable(6, BOUNDARY, [
    OPEN,
    network('db', '9.2.0.0/16', { isIsolated: true, allows: [OPEN.name] }),
  ]),
  forwarding: FORWARDING_GUARD,
  ports: PORT_SECURITY_TABLE,
  firewall: CONNECTION_MARKS,
  clients: declareClientFilter({ bridges: ['m-', 'd-'], routedClients: PREFIXES }),
  dns: buildResolverTable({
    listen: ['198.51.100.1', 'fd01:d::c633:6401', '10.0.0.1'].map(toServer),
    allowed: PREFIXES,
    catalog: { address: ip('198.51.100.1'), port: 850 },
    hasWellKnownAddress: true,
    isRedirected: true,
    isNextToDcosNet: true,
  }),
  'dns-wildcard': buildResolverTable({
    listen: ['0.0.0.0', '::'].map(toServer),
    allowed: [],
    hasWellKnownAddress: true,
    isRedirected: false,
    isNextToDcosNet: false,
  }),
  'dns-after-removal': declareForwardingTable([toServer('192.0.2.53')]),
  ingress: declareIngress({
    options: { ports: [[80, 443]], links: ['eth0'] },
    returnRoutes: [{ number: 1 }, { number: 2 }],
    tunnelMtu: 1450,
  }),
  encryption: declareEncryption({ isEnforcing: true, hasIpv6Underlay: true, vtepRanges: PREFIXES }),
  'migration-serve': buildFlowTable('serve'),
  'migration-handover': buildFlowTable('handover'),
}
