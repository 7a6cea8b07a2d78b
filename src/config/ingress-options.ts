/** The options of an entry host. */
import type { IngressOptions, PortRange } from '../ingress/config.ts'
import { isHostDependentAddress } from '../model/cidr.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import { parsePort } from '../model/port.ts'
import {
  LIST_SCHEMA,
  type Prerequisite,
  parseClients,
  rejectValue,
  type SectionOptions,
  splitCommaList,
} from './option.ts'

export const INGRESS_OPTIONS: SectionOptions<IngressOptions> = {
  ports: {
    name: 'publish-ports',
    placeholder: 'PORT[-PORT],…',
    help: 'The TCP and UDP ports of this host that the label VIP_0_PUBLISH may open to outside clients',
    example: '80,443,8000-8099',
    schema: { type: ['array', 'string', 'integer'], items: { type: ['integer', 'string'] } },
    parse: (text) => splitCommaList(text).map(parsePortRange),
  },
  links: {
    name: 'publish-links',
    placeholder: 'LINK,…',
    help: 'Publishes ports only on the addresses of these links, for clients that arrive on them; default: all',
    example: 'eth0',
    schema: LIST_SCHEMA,
    parse: (text) =>
      splitCommaList(text).map((name) =>
        /^[!-~]{1,15}$/.test(name) ? name : rejectValue('expected names of links, such as eth0'),
      ),
  },
  clients: {
    name: 'publish-clients',
    placeholder: 'CIDR,…',
    help: 'The outside clients that may connect to published ports; default: all',
    example: '192.168.0.0/16,fd00::/8',
    schema: LIST_SCHEMA,
    parse: parseClients,
  },
  addresses: {
    name: 'publish-addresses',
    placeholder: 'ADDRESS,…',
    help: 'Addresses that keepalived or a cloud may move to this host, even while the daemon is down',
    example: '203.0.113.7',
    schema: LIST_SCHEMA,
    parse: parseAddresses,
  },
  floating: {
    name: 'floating-addresses',
    placeholder: 'ADDRESS,…',
    help: 'Unused addresses of the LAN, each held by one of the hosts that list it',
    example: '192.168.1.50',
    schema: LIST_SCHEMA,
    parse: parseAddresses,
  },
}

export const INGRESS_PREREQUISITES: readonly Prerequisite[] = [
  'publish-links',
  'publish-clients',
  'publish-addresses',
  'floating-addresses',
].map((name) => [name, 'publish-ports'])

function parsePortRange(text: string): PortRange {
  const ends = text.split('-').map(parsePort)
  const [first, last] = [ends[0], ends.at(-1)]
  if (first !== undefined && last !== undefined && first <= last && ends.length <= 2)
    return [first, last]
  return rejectValue('expected ports such as 443 or 8000-8099, without a protocol')
}

function parseAddresses(text: string): readonly Ip[] {
  const addresses = splitCommaList(text).map((part) => {
    const address = parseIp(part)
    return address !== undefined && !isHostDependentAddress(address)
      ? address
      : rejectValue('expected unicast addresses without a prefix length, such as 192.168.1.50')
  })
  return [...new Set(addresses)]
}
