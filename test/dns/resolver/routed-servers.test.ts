import { expect, test } from 'vitest'
import { findRoutedServers, formatNameserver } from '../../../src/dns/resolver/resolv-conf.ts'

test.for([
  ['[Resolve]\nDNS=10.0.0.2:8053 10.0.0.3#name\nDomains=corp ~mesos.', '10.0.0.2:8053,10.0.0.3:53'],
  ['SERVERS=10.0.0.2\nDOMAINS=~mesos', '10.0.0.2:53'],
  ['DNS=10.0.0.2\nDOMAINS=\nROUTE_DOMAINS=mesos', '10.0.0.2:53'],
  ['DNS=10.0.0.2\nDomains=~corp\n#Domains=~mesos', ''],
])('systemd-resolved with %j routes mesos to %j', ([settings = '', expected]) => {
  expect(findRoutedServers(settings, 'mesos').map(formatNameserver).join()).toBe(expected)
})
