import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { beforeEach, describe, expect, test } from 'vitest'
import type { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import type { AttachRequest, DockerEndpoint } from '../../../src/model/attachment.ts'
import { parseIp } from '../../../src/model/ip.ts'
import type { Mac } from '../../../src/model/mac.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import { type NodeSubnet, type SubnetKey, subnetKeyOf } from '../../../src/model/network.ts'
import { toPort } from '../../../src/model/port.ts'
import { GracePeriod } from '../../../src/overlay/context.ts'
import { AttachmentDb } from '../../../src/overlay/ipam/allocations.ts'
import type { DockerAddresses, IpamSources } from '../../../src/overlay/ipam/ipam.ts'
import type { KernelOverlay } from '../../../src/overlay/recovery.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { recordedAddresses } from '../../cni/recorded-addresses.ts'
import { testContext, testDirectory } from '../../context.ts'
import { ip } from '../../l4lb/records.ts'
import { blockOf, DCOS, networkOf, peerOf, tableOfNetworks } from '../cluster.ts'

/** Each /29 subnet has five container addresses. */
const SMALL = networkOf('small', ['10.1.0.0/24 29'])

const clock = new VirtualClock()
const leases = new Table<SubnetKey, NodeSubnet>()
let directory = ''
let scope: Scope | undefined
let isFresh = true
let bootId = 'first'
let kernel: KernelOverlay
let docker: DockerAddresses | undefined

beforeEach(() => {
  directory = testDirectory()
  isFresh = true
  bootId = 'first'
  docker = undefined
  kernel = { bridges: [], containers: [] }
  hold(blockOf(DCOS, 5), blockOf(SMALL, 3))
})

describe('an attachment', () => {
  test('keeps its addresses on a repeated request, even after a daemon restart', async () => {
    const first = await (await start()).service.attach(requestOf('a'))
    const { service, attachments } = await start()
    expect(attachments.snapshot.isComplete).toBe(true)
    isFresh = false
    expect(await service.attach(requestOf('a'))).toEqual(first)
    expect(service.attachmentsOf(DCOS.name)).toEqual([first])
  })

  test('gets the requested address, or an error with the reason', async () => {
    const { service } = await start()
    const requested = await service.attach(requestOf('a', { addresses: ['9.0.5.77'] }))
    expect(requested.attached.map(({ address }) => address)).toEqual([
      '9.0.5.77',
      'fd01:b::5:0:0:4d',
    ])
    const refusals = [
      ['9.0.5.77', 'ADDRESS_TAKEN', /assigned to dcos\/a\/eth0/],
      ['9.0.5.1', 'ADDRESS_TAKEN', /gateway or broadcast address of 9\.0\.5\.0\/24/],
      ['9.0.5.255', 'ADDRESS_TAKEN', /gateway or broadcast address/],
      [
        '9.0.6.7',
        'ADDRESS_OUTSIDE',
        /it belongs to node 10\.0\.0\.3; this node has 9\.0\.5\.0\/24/,
      ],
    ] as const
    for (const [address, code, message] of refusals) {
      const refused = service.attach(requestOf('b', { addresses: [address] }))
      await expect(refused).rejects.toMatchObject({ code, message: expect.stringMatching(message) })
    }
    expect(service.attachmentsOf(DCOS.name)).toHaveLength(1)
  })

  test('has exclusive use of its host ports', async () => {
    const { service } = await start()
    await service.attach(requestOf('a', { hostPort: 8080 }))
    await expect(service.attach(requestOf('b', { hostPort: 8080 }))).rejects.toMatchObject({
      code: 'PORT_TAKEN',
    })
    await service.detach(requestOf('a'))
    await service.attach(requestOf('b', { hostPort: 8080 }))
  })

  test('reserves the port on all host addresses when it maps 0.0.0.0', async () => {
    const { service } = await start()
    await service.attach(requestOf('a', { hostPort: 8080, hostIp: '0.0.0.0' }))
    const refused = service.attach(requestOf('b', { hostPort: 8080, hostIp: '10.0.0.1' }))
    await expect(refused).rejects.toMatchObject({ code: 'PORT_TAKEN' })
  })

  test('is rolled back if its port mappings cannot be programmed', async () => {
    const { service } = await start(async () => Promise.reject(new Error('no nftables')))
    await expect(service.attach(requestOf('a'))).rejects.toThrow('no nftables')
    expect(service.attachmentsOf(DCOS.name)).toEqual([])
  })
})

describe('next to Docker', () => {
  const LARGER = networkOf('small', ['10.1.0.0/24 28'])

  async function startWithDocker() {
    const endpoints = new Table<string, DockerEndpoint>()
    docker = { endpoints, isEnabled: () => true }
    hold(blockOf(LARGER, 0))
    const connect = (...addresses: string[]) => {
      const rows = addresses.map((address, at) => {
        const own = [{ address: ip(address), prefixLength: 28 }]
        const mac = `02:42:00:00:00:0${at}` as Mac
        return [address, { bridge: 'm-small', containerId: `d${at}`, mac, addresses: own }] as const
      })
      endpoints.replace(new Map(rows))
    }
    return { ...(await start(undefined, tableOfNetworks([LARGER]))), connect }
  }

  test('CNI leaves it the upper half of a subnet, and a fixed address in the lower half', async () => {
    const { service, usage, connect } = await startWithDocker()
    connect('10.1.0.3', '10.1.0.8')
    const assigned: unknown[] = []
    for (const name of ['a', 'b', 'c', 'd', 'e'])
      assigned.push((await service.attach(smallOf(name))).attached[0]?.address)
    expect(assigned).toEqual([2, 4, 5, 6, 7].map((last) => `10.1.0.${last}`))
    expect(() => service.assertReady(LARGER.name)).toThrow('all addresses are in use')
    expect([...usage.snapshot.rows.values()]).toMatchObject([{ used: 7, free: 6, reserved: 6 }])
    const fixed = { ...smallOf('f'), addresses: [ip('10.1.0.9')] }
    await expect(service.attach(fixed)).rejects.toThrow(
      'Docker assigns the addresses in 10.1.0.8/29',
    )
    connect()
    expect(service.attachmentsOf(LARGER.name)).toHaveLength(5)
  })

  test('a container of Docker does not get an address that CNI has assigned', async () => {
    const { service, problems, connect } = await startWithDocker()
    await service.attach(smallOf('a'))
    connect('10.1.0.2')
    expect(service.attachmentsOf(LARGER.name)).toMatchObject([
      { containerId: 'a', attached: [{ address: '10.1.0.2' }] },
      { containerId: 'd0', attached: [] },
    ])
    expect(await problems()).toMatchObject([{ errorCode: 'ADDRESS_TAKEN' }])
  })
})

describe('a released address', () => {
  test('is reused only after its cooldown, oldest first', async () => {
    const { service, usage } = await start()
    for (const name of ['a', 'b', 'c', 'd', 'e']) await service.attach(smallOf(name))
    expect(usage.snapshot.rows.get(subnetKeyOf(blockOf(SMALL, 3)))).toEqual({
      used: 5,
      leaked: 0,
      resting: 0,
      free: 0,
    })
    await service.detach(smallOf('c'))
    await clock.advance(1000)
    await service.detach(smallOf('a'))
    const waiting = service.attach(smallOf('f'))
    const refused = expect(waiting).rejects.toMatchObject({ code: 'ADDRESSES_EXHAUSTED' })
    await clock.advance(11_000)
    await refused
    await clock.advance(30_000)
    const { attached } = await service.attach(smallOf('f'))
    expect(attached.map(({ address }) => address)).toEqual(['10.1.0.28'])
  })

  test('can be requested explicitly during its cooldown', async () => {
    const { service } = await start()
    await service.attach(requestOf('a', { addresses: ['9.0.5.9'] }))
    await service.detach(requestOf('a'))
    const { attached } = await service.attach(requestOf('b', { addresses: ['9.0.5.9'] }))
    expect(attached[0]?.address).toBe('9.0.5.9')
  })
})

describe('a container that is gone', () => {
  test('has its addresses released without a DEL after the grace period', async () => {
    const { service, usage } = await start()
    const leaked = () => [...usage.snapshot.rows.values()].map((block) => block.leaked)
    await service.attach(requestOf('gone', { namespacePath: '/run/netns/navstar-never' }))
    await service.attach(requestOf('here', { namespacePath: '/proc/self/ns/net' }))
    expect(leaked()).not.toContain(1)
    await clock.advance(40_000)
    expect(service.attachmentsOf(DCOS.name)).toHaveLength(2)
    expect(leaked()).toContain(1)
    await clock.advance(60_000)
    expect(service.attachmentsOf(DCOS.name).map(({ containerId }) => containerId)).toEqual(['here'])
    expect(leaked()).not.toContain(1)
  })

  test('can be detached while the disk is full, if its namespace path is known', async () => {
    const { service } = await start()
    const one = requestOf('one', { namespacePath: '/proc/self/ns/net' })
    const other = requestOf('other')
    for (const request of [one, other]) await service.attach(request)
    await scope?.close()
    const file = new DatabaseSync(join(directory, 'attachments.sqlite'))
    file.exec(
      `CREATE TRIGGER full BEFORE DELETE ON attachments BEGIN SELECT RAISE(FAIL, 'full'); END`,
    )
    file.close()
    const later = await start()
    expect(await later.service.detach(one)).toBe(true)
    await expect(later.service.detach(other)).rejects.toMatchObject({
      code: 'ATTACHMENTS_WRITE_FAILED',
    })
    expect(later.attachments.snapshot.rows.size, 'the addresses stay assigned').toBe(2)
  })

  test('that cannot be recorded is a problem until the disk has room', async () => {
    const ctx = testContext(clock)
    const path = join(ctx.stateDirectory, 'attachments.sqlite')
    new AttachmentDb(path).close()
    const file = new DatabaseSync(path)
    file.exec(
      `CREATE TRIGGER full BEFORE INSERT ON attachments BEGIN SELECT RAISE(FAIL, 'full'); END`,
    )
    file.close()
    mkdirSync(`${path}.probe`)
    await expect(recordedAddresses(ctx).attach(requestOf('a'))).rejects.toThrow('full')
    expect(ctx.state.problems()).toMatchObject([{ code: 'STATE_WRITE_FAILED' }])
    rmSync(`${path}.probe`, { recursive: true })
    await clock.advance(10_000)
    await expect.poll(() => ctx.state.problems()).toEqual([])
  })

  test('has its addresses released after a reboot', async () => {
    await (await start()).service.attach(requestOf('a'))
    bootId = 'second'
    const { service } = await start()
    expect(service.attachmentsOf(DCOS.name)).toEqual([])
  })
})

describe('no address is assigned', () => {
  test('while the claims of this node are not confirmed', async () => {
    const { service } = await start()
    isFresh = false
    expect(() => service.assertReady(DCOS.name)).toThrow(/cannot confirm/)
    const attaching = service.attach(requestOf('a'))
    await clock.advance(5000)
    isFresh = true
    await clock.advance(100)
    expect((await attaching).attached).toHaveLength(2)
  })

  test('before the networks are known and the node has a subnet', async () => {
    const networks = new Table<NetworkName, Network>()
    const { service } = await start(undefined, networks)
    const attaching = service.attach(requestOf('a'))
    hold()
    await clock.advance(4000)
    networks.replace(new Map([[DCOS.name, DCOS]]))
    await clock.advance(4000)
    hold(blockOf(DCOS, 5))
    await clock.advance(100)
    expect((await attaching).attached).toHaveLength(2)
    hold()
    const refused = expect(service.attach(requestOf('b'))).rejects.toMatchObject({
      code: 'ALLOCATION_UNCONFIRMED', // Runtimes retry on this code.
    })
    await clock.advance(11_000)
    await refused
  })

  test('while the database is unreadable, which is reported', async () => {
    const path = join(directory, 'attachments.sqlite')
    mkdirSync(path)
    const { service, attachments, problems } = await start()
    await expect(service.attach(requestOf('a'))).rejects.toMatchObject({
      code: 'ATTACHMENTS_UNREADABLE',
      message: expect.stringContaining(path),
    })
    expect(await service.detach(requestOf('a')), 'a container can end').toBe(true)
    expect(attachments.snapshot.isComplete).toBe(false)
    expect(await problems()).toMatchObject([{ errorCode: 'ATTACHMENTS_UNREADABLE' }])
    rmSync(path, { recursive: true })
    await clock.advance(15_000)
    expect(await problems()).toEqual([])
    await service.attach(requestOf('a'))
  })

  test('in an unknown network', async () => {
    const { service } = await start()
    const request = { ...requestOf('a'), network: networkOf('other', []).name }
    await expect(service.attach(request)).rejects.toMatchObject({ code: 'NETWORK_UNKNOWN' })
  })
})

describe('after the database is lost', () => {
  const bridge = { network: DCOS.name, subnets: blockOf(DCOS, 5).subnets, portCount: 1 }
  const damages: Record<string, (path: string) => void> = {
    missing: (path) => rmSync(path),
    empty: (path) => writeFileSync(path, ''),
    torn: (path) => writeFileSync(path, readFileSync(path).subarray(0, 5000)),
    'zero-filled': (path) => writeFileSync(path, readFileSync(path).fill(0)),
    'with an unparsable record': (path) => {
      const file = new DatabaseSync(path)
      file.exec(`UPDATE attachments SET record = '{'`)
      file.close()
    },
    garbage: (path) => writeFileSync(path, readFileSync(path).fill('garbage', 100)),
  }

  test.each(Object.keys(damages))(
    'a running container keeps its address and port: %s',
    async (damage) => {
      const running = await (await start()).service.attach(requestOf('a', { hostPort: 8080 }))
      await scope?.close()
      damages[damage]?.(join(directory, 'attachments.sqlite'))
      kernel = { bridges: [bridge], containers: [running] }
      const { service, problems } = await start()
      expect(await problems()).toEqual([])
      expect((await service.attach(requestOf('b'))).attached[0]?.address).toBe('9.0.5.3')
      const samePort = requestOf('c', { hostPort: 8080 })
      await expect(service.attach(samePort)).rejects.toMatchObject({ code: 'PORT_TAKEN' })
      kernel = { bridges: [bridge], containers: [] }
      await service.attach(samePort)
    },
  )

  test('a subnet counts as full while it has a container whose address is unknown', async () => {
    kernel = { bridges: [bridge], containers: [] }
    const { service, usage } = await start()
    expect(usage.snapshot.rows.get(subnetKeyOf(blockOf(DCOS, 5)))?.free).toBe(0)
    expect(() => service.assertReady(DCOS.name)).toThrow()
    kernel = { bridges: [{ ...bridge, portCount: 0 }], containers: [] }
    await clock.advance(15_000)
    service.assertReady(DCOS.name)
  })
})

describe('a request', () => {
  test('for a port that the host needs is refused, unless the container already has it', async () => {
    let refusal: string | undefined
    const service = startWith({ portMappingRefusalOf: async () => refusal })
    await service.attach(requestOf('a', { hostPort: 8080 }))
    refusal = 'a process listens on it'
    await service.attach(requestOf('a', { hostPort: 8080 }))
    for (const name of ['a', 'b'])
      await expect(service.attach(requestOf(name, { hostPort: 22 }))).rejects.toThrow(refusal)
  })

  test('for the network of a Compose project is refused', async () => {
    const service = startWith({
      networks: tableOfNetworks([{ ...DCOS, project: { name: 'shop', names: [] } }]),
    })
    await expect(service.attach(requestOf('a'))).rejects.toThrow('serves only Docker')
    expect(() => service.assertReady(DCOS.name)).toThrow('serves only Docker')
  })

  test('does not get an address that Docker assigned before the daemon started', async () => {
    const endpoints = new Table<string, DockerEndpoint>()
    const endpointOf = (bridge: string, address: string) =>
      [
        bridge,
        {
          bridge,
          containerId: bridge,
          mac: peerOf(1).mac,
          addresses: [{ address: ip(address), prefixLength: 24 }],
        },
      ] as const
    endpoints.update([endpointOf('m-dcos', '9.0.1.2'), endpointOf('docker0', '9.0.1.3')])
    const service = startWith({ docker: { endpoints, isEnabled: () => true } })
    expect((await service.attach(requestOf('a'))).attached[0]?.address).toBe('9.0.1.3')
  })
})

describe('the addresses of a container', () => {
  test('are released with its network, but only once all networks are known', async () => {
    const networks = tableOfNetworks([DCOS, SMALL])
    const { service, attachments } = await start(undefined, networks)
    const [kept, orphan] = [
      await service.attach(requestOf('a')),
      await service.attach(smallOf('b')),
    ]
    for (const { name } of [SMALL, DCOS]) networks.update([[name, undefined]], false)
    expect(service.attachmentsOf(SMALL.name)).toEqual([orphan])
    networks.update([[DCOS.name, DCOS]], true)
    expect([...attachments.snapshot.rows.values()]).toEqual([kept])
    expect((await start(undefined, tableOfNetworks([]))).attachments.snapshot.rows.size).toBe(0)
  })

  test('stay reserved if its network is recreated under the same name', async () => {
    const networks = tableOfNetworks([SMALL])
    const { service } = await start(undefined, networks)
    const { attached } = await service.attach(smallOf('a'))
    networks.update([[SMALL.name, networkOf('small', ['10.1.0.0/24 29'], 1)]])
    expect(service.attachmentsOf(SMALL.name)).toMatchObject([{ runtime: 'recovered', attached }])
  })

  test('stay for 60 s after a restart if its namespace is unmounted', async () => {
    const namespacePath = join(directory, 'mount point')
    writeFileSync(namespacePath, '')
    await (await start()).service.attach(requestOf('a', { namespacePath }))
    const { attachments } = await start()
    await clock.advance(59_999)
    expect(attachments.snapshot.rows.size).toBe(1)
    await clock.advance(1)
    expect(attachments.snapshot.rows.size).toBe(0)
  })

  test('are not reused for 30 s, even across a restart', async () => {
    const before = (await start()).service
    for (const name of 'abcde') await before.attach(smallOf(name))
    await before.detach(smallOf('a'))
    const { service } = await start()
    await clock.advance(29_999)
    expect(() => service.assertReady(SMALL.name)).toThrow('released recently')
    await clock.advance(1)
    service.assertReady(SMALL.name)
  })
})

test('a grace period starts again when its object was used in between', () => {
  const grace = new GracePeriod(100)
  grace.findExpired(['a', 'b'], 0)
  grace.findExpired(['a'], 50)
  expect([99, 100, 199].map((nowMs) => grace.findExpired(['a', 'b'], nowMs))).toEqual([
    [],
    ['a'],
    ['a', 'b'],
  ])
})

function startWith(sources: Partial<IpamSources>) {
  return recordedAddresses({ ...testContext(clock), ...sources })
}

async function start(
  settle: () => Promise<void> = async () => undefined,
  networks = tableOfNetworks([DCOS, SMALL]),
) {
  await scope?.close()
  const ctx = testContext(clock)
  scope = ctx.scope
  const service = recordedAddresses({
    clock,
    scope,
    health: ctx.health,
    stateDirectory: directory,
    ownSubnets: leases,
    docker,
    kernel,
    observeKernel: async () => kernel,
    waitUntilProgrammed: settle,
    isFresh: () => isFresh,
    networks,
    describeOwner: () => 'it belongs to node 10.0.0.3',
    boot: { id: bootId, uptimeMs: () => clock.nowMs() },
  })
  const { attachments, usage } = service
  return { service, attachments, usage, problems: () => ctx.health.list() }
}

function hold(...held: readonly NodeSubnet[]): void {
  leases.replace(new Map(held.map((block) => [subnetKeyOf(block), block])))
}

function requestOf(
  containerId: string,
  options: {
    addresses?: string[]
    hostPort?: number
    hostIp?: string
    namespacePath?: string
  } = {},
): AttachRequest {
  const { addresses = [], hostPort, namespacePath } = options
  const [port, hostIp] = [toPort(hostPort), parseIp(options.hostIp ?? '')]
  const ports = port && { protocol: 'tcp' as const, hostPort: port, containerPort: port }
  const mapping = ports && { ...ports, ...(hostIp && { hostIp }) }
  return {
    network: DCOS.name,
    containerId,
    interfaceName: 'eth0',
    runtime: 'cni',
    addresses: addresses.map(parseIp).filter((ip) => ip !== undefined),
    portMappings: mapping === undefined ? [] : [mapping],
    ...(namespacePath === undefined ? {} : { namespacePath }),
  }
}

function smallOf(containerId: string): AttachRequest {
  return { ...requestOf(containerId), network: SMALL.name }
}
