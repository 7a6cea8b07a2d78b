import { expect, test } from 'vitest'
import type { Link } from '../../src/kernel/routes.ts'
import type { PortMapping } from '../../src/model/attachment.ts'
import type { Port } from '../../src/model/port.ts'
import { PolicySync } from '../../src/overlay/policy/sync.ts'
import { observeOverlay } from '../../src/overlay/recovery.ts'
import { ip } from '../l4lb/records.ts'
import { cidr, DCOS, peerOf } from './cluster.ts'
import {
  addressOf,
  createInputs,
  createKernel,
  linkOf,
  runRound,
  tableOfAttachments,
} from './fake-host.ts'
import { attachment } from './policy/facts.ts'

const SELF = peerOf(1)
const VXLAN = { vni: 1024, port: 64_000, isLearning: false }
const OWN_BRIDGE = { kind: 'bridge', alias: 'navstar' }

function kernelWith(device: Partial<Link> = {}) {
  const kernel = createKernel([
    linkOf(2, 'm-one', OWN_BRIDGE),
    linkOf(3, 'm-empty', OWN_BRIDGE),
    linkOf(4, 'm-mesos', { kind: 'bridge' }),
    linkOf(5, 'vtep1024', { kind: 'vxlan', alias: 'navstar', vxlan: VXLAN, ...device }),
    linkOf(6, 'veth0', { kind: 'veth', masterIndex: 2 }),
    linkOf(7, 'tap0', { kind: 'tun', masterIndex: 2 }),
  ])
  const onBridge = [
    addressOf(2, '9.1.1.1'),
    { ...addressOf(2, 'fd01:b::1'), prefixLength: 80 },
    addressOf(2, 'fe80::1', 253),
  ]
  kernel.routes.edit({
    addresses: [
      addressOf(1, SELF.nodeIp),
      ...onBridge,
      addressOf(5, 'fd01:a::1'),
      addressOf(5, SELF.address),
    ],
  })
  return kernel
}

async function* listVeths() {
  for (const address of ['9.1.1.2', 'fd01:b::3', '172.17.0.2'])
    yield { mac: peerOf(7).mac, addresses: [ip(address), ip('fe80::2')] }
}

test('finds navstar’s bridges with their subnets and the number of their containers', async () => {
  expect((await observeOverlay(kernelWith(), listVeths)).bridges).toEqual([
    { network: 'one', subnets: [cidr('9.1.1.0/24'), cidr('fd01:b::/80')], portCount: 1 },
    { network: 'empty', subnets: [], portCount: 0 },
  ])
})

test.for<[string, Partial<Link>, boolean]>([
  [
    'adopts the VTEP of a device with this host’s source address',
    { vxlan: { ...VXLAN, local: SELF.nodeIp } },
    true,
  ],
  ['adopts the VTEP of a device without a source address', {}, true],
  [
    'ignores the VTEP of the host from which this one was cloned',
    { vxlan: { ...VXLAN, local: peerOf(2).nodeIp } },
    false,
  ],
  ['ignores the VTEP of another program', { alias: '' }, false],
  ['ignores a VTEP without an address', { index: 9 }, false],
])('%s', async ([, device, isAdopted]) => {
  const { vtep } = await observeOverlay(kernelWith(device), listVeths)
  expect(vtep).toEqual(isAdopted ? { address: SELF.address, mac: SELF.mac } : undefined)
})

test('finds the containers in the bridges’ subnets, each with its own port mappings', async () => {
  const kernel = kernelWith()
  const mappedOn = (address: string): PortMapping[] => [
    { protocol: 'tcp', hostPort: 8080 as Port, containerPort: 80 as Port, hostIp: ip(address) },
  ]
  const [ipv4, ipv6] = [
    attachment('a', '9.1.1.2', mappedOn(SELF.nodeIp)),
    attachment('b', 'fd01:b::3', mappedOn('fd01:b::1')),
  ]
  await runRound(
    new PolicySync(
      kernel,
      { ...createInputs([DCOS]), attachments: tableOfAttachments(ipv4, ipv6) },
      () => undefined,
    ),
  )
  expect((await observeOverlay(kernel, listVeths)).containers).toMatchObject([
    {
      network: 'one',
      mac: peerOf(7).mac,
      attached: ipv4.attached,
      portMappings: ipv4.portMappings,
    },
    { network: 'one', attached: [{ address: 'fd01:b::3' }], portMappings: ipv6.portMappings },
  ])
})
