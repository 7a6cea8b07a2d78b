import { expect, test } from 'vitest'
import { explainUnreachable } from '../../src/cli/node-address.ts'
import type { HostLink } from '../../src/kernel/host-links.ts'
import type { Ip } from '../../src/model/ip.ts'

const LINKS = [
  ['eth0', 'uplink', '10.0.0.1'],
  ['eth1', 'uplink', '10.1.0.1'],
  ['lo', 'other', '10.2.0.1'],
  ['docker0', 'container', '172.17.0.1'],
  ['m-dcos', 'overlay', '9.0.0.1'],
].map(([name, role, address]) => ({ name, role, isUp: name !== 'eth1', addresses: [{ address }] }))

const explain = (address: string) =>
  explainUnreachable(address as Ip, LINKS as unknown as HostLink[])

test.for([
  '127.0.1.1',
  '::1',
  '0.0.0.0',
  '169.254.3.4',
  'fe80::5',
  '172.17.0.1',
  '9.0.0.1',
  '10.1.0.1',
])('%s is refused as a node’s address', (address) => {
  expect(explain(address)).toBeDefined()
})

test.for(['10.0.0.1', '10.2.0.1', '203.0.113.7'])(
  '%s is accepted as a node’s address',
  (address) => {
    expect(explain(address)).toBeUndefined()
  },
)
