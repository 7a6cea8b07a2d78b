import { describe, expect, test } from 'vitest'
import type { Link } from '../../../src/kernel/routes.ts'
import { type Attachment, attachmentKeyOf, hostVethNameOf } from '../../../src/model/attachment.ts'
import { isIpv4 } from '../../../src/model/ip.ts'
import type { Mac } from '../../../src/model/mac.ts'
import { PortSecurityReconciler } from '../../../src/overlay/policy/port-security.ts'
import { peerOf } from '../cluster.ts'
import { createKernel, linkOf, runRound, tableOfAttachments } from '../fake-host.ts'
import { attachment } from './facts.ts'

const BRIDGES = ['m-one', 'm-two', 'docker0'].map((name, at) =>
  linkOf(2 + at, name, { kind: 'bridge' }),
)
const CNI = attachment('cni', '9.1.1.2', [])
const DOCKER: Attachment = {
  ...attachment('docker', '9.1.1.130', []),
  runtime: 'docker',
  mac: peerOf(7).mac,
}
const VICTIM: Attachment = {
  ...attachment('victim', '9.1.1.131', []),
  runtime: 'docker',
  mac: peerOf(8).mac,
}

/** A port of the bridge `m-one`, with the MAC of the interface in its container. */
function portOf(index: number, peerMac: Mac, fields: Partial<Link> = {}) {
  return { ...linkOf(index, `veth${index}`, { kind: 'veth', masterIndex: 2, ...fields }), peerMac }
}

function createHost(...containers: Attachment[]) {
  const { routes: tables, nftables } = createKernel(BRIDGES)
  const peerMacs = new Map<number, Mac>()
  const routes = Object.assign(tables, {
    vethPeerMac: async (index: number) => peerMacs.get(index),
  })
  const attachments = tableOfAttachments(...containers)
  const restart = () => new PortSecurityReconciler({ routes, nftables }, attachments)
  const target = restart()
  /** Replaces the ports, runs a round and returns the IPv4 addresses with which each port may send. */
  const bind = async (ports: ReturnType<typeof portOf>[], reconciler = target) => {
    for (const { index, peerMac } of ports) peerMacs.set(index, peerMac)
    routes.edit({ links: [...BRIDGES, ...ports] })
    await runRound(reconciler)
    return Object.fromEntries(
      [...reconciler.bindings.snapshot.rows].map(([name, { addresses }]) => [
        name,
        addresses.filter(isIpv4).join(),
      ]),
    )
  }
  return { routes, nftables, attachments, target, restart, bind }
}

test.for(['cni', 'mesos'] as const)(
  'binds a container of %s before its port exists, and follows its addresses',
  async (runtime) => {
    const { attachments, target, bind } = createHost({ ...CNI, runtime })
    const name = hostVethNameOf(CNI)
    expect(await bind([])).toEqual({ [name]: '9.1.1.2' })
    const ports = [portOf(10, CNI.mac, { name }), portOf(11, CNI.mac)]
    await bind(ports)
    attachments.update([[attachmentKeyOf(CNI), attachment('cni', '9.1.1.3', [])]])
    expect(await bind(ports)).toEqual({ [name]: '9.1.1.3' })
    expect(target.bindings.snapshot.rows.get(name)).toMatchObject({ index: 10, mac: CNI.mac })
    expect(target.bindings.snapshot.isComplete).toBe(true)
  },
)

describe('a port of Docker', () => {
  test('keeps its binding when its container takes another’s MAC, also after a restart', async () => {
    const { restart, bind } = createHost(DOCKER, VICTIM)
    expect(await bind([portOf(10, DOCKER.mac)])).toEqual({ veth10: '9.1.1.130' })
    const ports = [portOf(10, VICTIM.mac), portOf(11, VICTIM.mac)]
    expect(await bind(ports, restart())).toEqual({ veth10: '9.1.1.130', veth11: '9.1.1.131' })
  })

  test('keeps its binding when the table is deleted, and the audit notices that', async () => {
    const { nftables, target, bind } = createHost(DOCKER, VICTIM)
    await bind([portOf(10, DOCKER.mac)])
    expect(await target.audit()).toBe(true)
    await nftables.transaction(nftables.tableNames.map((table) => ({ kind: 'deleteTable', table })))
    expect(await target.audit()).toBe(false)
    expect(await bind([portOf(10, VICTIM.mac)])).toEqual({ veth10: '9.1.1.130' })
    expect(nftables.tableNames).toHaveLength(1)
  })

  test('does not get the addresses of a container that already has a port', async () => {
    const { attachments, bind } = createHost(DOCKER)
    const ports = [portOf(10, DOCKER.mac), portOf(11, DOCKER.mac)]
    expect(await bind(ports)).toEqual({ veth10: '9.1.1.130' })
    attachments.update([
      [attachmentKeyOf(DOCKER), { ...DOCKER, attached: [...DOCKER.attached, ...VICTIM.attached] }],
    ])
    expect(await bind(ports)).toEqual({ veth10: '9.1.1.130' })
    expect(Object.keys(await bind(ports.slice(1)))).toEqual(['veth11'])
  })

  test('does not inherit the binding of an earlier port with its index', async () => {
    const { bind } = createHost(DOCKER, VICTIM)
    await bind([portOf(10, DOCKER.mac)])
    expect(await bind([portOf(10, VICTIM.mac, { name: 'next' })])).toEqual({ next: '9.1.1.131' })
  })

  test('is bound only while it is a veth on the bridge of its container’s network', async () => {
    const { bind } = createHost(DOCKER)
    await bind([portOf(10, DOCKER.mac)])
    const others = [{ masterIndex: 4 }, { masterIndex: 3 }, { kind: 'tun' }]
    expect(await bind(others.map((fields, at) => portOf(10 + at, DOCKER.mac, fields)))).toEqual({})
  })
})

test('changes only the overlay’s bridges and the ports that it has bound', async () => {
  const { routes, target, bind } = createHost(DOCKER)
  await bind([portOf(10, DOCKER.mac), portOf(11, VICTIM.mac)])
  const links = await routes.links()
  expect(links.filter(({ groupForwardMask }) => groupForwardMask === 0x4000)).toMatchObject([
    { name: 'm-one' },
    { name: 'm-two' },
  ])
  expect(links.filter(({ isHairpin }) => isHairpin)).toMatchObject([{ name: 'veth10' }])
  expect(target.plan()).toEqual([])
})

test('keeps the bindings until the containers are known, and the table while a bridge exists', async () => {
  const { routes, nftables, attachments, target, restart } = createHost(CNI)
  await runRound(restart())
  attachments.update([[attachmentKeyOf(CNI), undefined]], false)
  expect([await runRound(target), target.bindings.snapshot.isComplete]).toEqual([[], false])
  attachments.update([], true)
  expect(await runRound(target)).toHaveLength(1)
  expect(nftables.tableNames).toHaveLength(1)
  routes.edit({ links: [linkOf(9, 'm-tap', { kind: 'tun' })] })
  await runRound(target)
  expect(nftables.tableNames).toEqual([])
  expect(await runRound(createHost().target)).toEqual([])
})
