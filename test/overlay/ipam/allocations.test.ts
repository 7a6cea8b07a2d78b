import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import {
  type Attachment,
  type AttachmentKey,
  type AttachRequest,
  attachmentKeyOf,
  type PortMapping,
} from '../../../src/model/attachment.ts'
import { type NodeSubnet, type SubnetKey, subnetKeyOf } from '../../../src/model/network.ts'
import type { Port } from '../../../src/model/port.ts'
import { AttachmentDb, deriveMac, IpAllocator } from '../../../src/overlay/ipam/allocations.ts'
import type { FoundAttachment } from '../../../src/overlay/recovery.ts'
import type { SubnetUsage } from '../../../src/overlay/subnets/demand.ts'
import { testDirectory, testScope } from '../../context.ts'
import { ip } from '../../l4lb/records.ts'
import { attachedOf, blockOf, DCOS, networkOf, tableOfBlocks } from '../cluster.ts'

const RANGES = ['10.1.0.0/24 29', 'fd00::/64 80']
const WEB = networkOf('web', RANGES)
/** Containers get 10.1.0.2 to 10.1.0.6, and fd00::2 to fd00::6. */
const SUBNET = blockOf(WEB, 0)
const OTHER_SUBNET = blockOf(DCOS, 1)
const HTTP: PortMapping = { protocol: 'tcp', hostPort: 80 as Port, containerPort: 80 as Port }
const COOLDOWN_MS = 1000

function requestOf(containerId: string): AttachRequest {
  return {
    network: WEB.name,
    containerId,
    interfaceName: 'eth0',
    runtime: 'cni',
    addresses: [],
    portMappings: [],
  }
}

/** Builds the n-th container of a subnet as the kernel shows it, counting from 1. */
function foundAt(number: number, subnet = SUBNET): FoundAttachment {
  const attached = attachedOf(subnet, number)
  return { network: subnet.network, attached, mac: deriveMac(attached), portMappings: [] }
}

function dockerAt(containerId: string, number: number) {
  const attachment: Attachment = {
    ...requestOf(containerId),
    ...foundAt(number),
    runtime: 'docker',
  }
  return { attachment, networkId: WEB.id }
}

const fixed = (...addresses: string[]) => ({ addresses: addresses.map(ip) })

class Host {
  readonly file = testScope().own(new AttachmentDb(':memory:'))
  /** The inode of each network namespace, by its path. */
  readonly namespaces = new Map<string, number>()
  readonly #attachments = new Table<AttachmentKey, Attachment>()
  readonly #usage = new Table<SubnetKey, SubnetUsage>()
  uptimeMs = 10_000
  hasDocker = false
  isFresh = true
  allocator = this.start()

  start(boot = 'first'): IpAllocator {
    this.allocator = new IpAllocator({
      file: this.file,
      boot: { id: boot, uptimeMs: () => this.uptimeMs },
      cooldownMs: COOLDOWN_MS,
      findNamespace: (path) => this.namespaces.get(path),
      isShared: () => this.hasDocker,
      attachments: this.#attachments,
      usage: this.#usage,
    })
    this.hold(SUBNET, OTHER_SUBNET)
    return this.allocator
  }

  hold(...subnets: NodeSubnet[]): void {
    this.allocator.setSubnets(tableOfBlocks(subnets).snapshot.rows)
  }

  /** Returns the container's addresses, separated by a space. */
  attach(name: string, changes: Partial<AttachRequest> = {}): string {
    const { attached } = this.allocator.attach({ ...requestOf(name), ...changes }, this.isFresh)
    return attached.map(({ address }) => address).join(' ')
  }

  detach(name: string): boolean {
    return this.allocator.detach(attachmentKeyOf(requestOf(name)))
  }

  /** Reports the number of ports on the bridge of {@link WEB}, and the containers that were found. */
  scan(
    portCount: number,
    containers: FoundAttachment[] = [],
    subnets = SUBNET.subnets.slice(0, 1),
  ) {
    return this.allocator.recover(
      { bridges: [{ network: WEB.name, subnets, portCount }], containers },
      new Map(),
    )
  }

  get containers(): string[] {
    return [...this.#attachments.snapshot.rows.values()].map(({ containerId }) => containerId)
  }

  get usage(): SubnetUsage | undefined {
    return this.#usage.snapshot.rows.get(subnetKeyOf(SUBNET))
  }
}

describe('a new container', () => {
  test('gets no address from a subnet that is no longer confirmed', () => {
    const host = new Host()
    host.attach('a')
    host.hold({ ...SUBNET, isOpen: false })
    expect(() => host.attach('b')).toThrow('no subnet')
  })

  test('with one fixed address gets a free address of the other family', () => {
    const host = new Host()
    expect(host.attach('a', fixed('10.1.0.2', 'fd00::3'))).toBe('10.1.0.2 fd00::3')
    expect(host.attach('b', fixed('10.1.0.3'))).toBe('10.1.0.3 fd00::4')
    expect(host.attach('c', fixed('fd00::7'))).toBe('10.1.0.5 fd00::7')
    host.attach('d')
    expect(() => host.attach('e', fixed('fd00::99'))).toThrow('other IP family')
  })

  test('gets a released address only if its counterpart in the other family is free and valid', () => {
    const host = new Host()
    host.attach('a', fixed('10.1.0.2', 'fd00::7'))
    host.attach('b', fixed('10.1.0.3', 'fd00::2'))
    for (const name of 'cde') host.attach(name)
    host.detach('a')
    expect(host.usage).toMatchObject({ used: 5, resting: 0 })
    host.uptimeMs += COOLDOWN_MS
    expect(() => host.attach('f')).toThrow('all addresses are in use')
    host.detach('b')
    host.uptimeMs += COOLDOWN_MS
    expect([host.attach('f'), host.attach('g')]).toEqual(['10.1.0.3 fd00::3', '10.1.0.2 fd00::2'])
  })

  test.for<[Partial<PortMapping>, boolean]>([
    [{}, true],
    [{ hostIp: ip('192.0.2.1') }, true],
    [{ hostIp: ip('192.0.2.2') }, false],
    [{ protocol: 'udp' }, false],
    [{ hostPort: 81 as Port }, false],
  ])('with the mapping %o conflicts with tcp/192.0.2.1:80: %s', ([changes, isTaken]) => {
    const host = new Host()
    host.attach('a', { portMappings: [{ ...HTTP, hostIp: ip('192.0.2.1') }] })
    const attach = () => host.attach('b', { portMappings: [{ ...HTTP, ...changes }] })
    if (isTaken) expect(attach).toThrow('already mapped')
    else expect(attach).not.toThrow()
  })
})

describe('a repeated request', () => {
  test('for another address releases the previous one', () => {
    const host = new Host()
    host.attach('a')
    expect(host.attach('a', fixed('10.1.0.2', 'fd00::5'))).toBe('10.1.0.2 fd00::5')
    expect(host.attach('b', fixed('fd00::2'))).toBe('10.1.0.3 fd00::2')
  })

  test('counts once, so that one release frees the address after its cooldown', () => {
    const host = new Host()
    for (const name of 'aa') host.attach(name)
    host.attach('elsewhere', { network: DCOS.name })
    expect([host.detach('a'), host.detach('a')]).toEqual([true, false])
    expect(host.usage).toMatchObject({ used: 0, resting: 1, free: 4 })
    host.uptimeMs += COOLDOWN_MS
    host.allocator.refreshUsage()
    expect(host.usage).toMatchObject({ resting: 0, free: 5 })
  })

  test.for<[string, (host: Host) => unknown]>([
    ['a reboot', (host) => host.start('second')],
    ['the loss of the subnet', (host) => host.hold(blockOf(WEB, 1))],
    ['the loss of IPv6', (host) => host.hold({ ...SUBNET, subnets: SUBNET.subnets.slice(0, 1) })],
    ['the recreation of the network', (host) => host.hold(blockOf(networkOf('web', RANGES, 1), 0))],
  ])('needs a valid lease after %s', ([, change]) => {
    const host = new Host()
    const addresses = host.attach('a')
    host.isFresh = false
    expect(host.attach('a')).toBe(addresses)
    change(host)
    expect(() => host.attach('a')).toThrow('cannot confirm')
  })

  test('returns the same addresses after a reboot, which ends all cooldowns', () => {
    const host = new Host()
    const addresses = host.attach('a')
    host.attach('b')
    host.detach('b')
    host.start('second')
    expect([host.attach('a'), host.usage?.resting]).toEqual([addresses, 0])
  })
})

test('a container is dead if its namespace is gone or was replaced', () => {
  const host = new Host()
  for (const name of ['running', 'gone', 'replaced']) host.namespaces.set(name, 1)
  for (const name of ['running', 'gone', 'replaced', 'late', ''])
    host.attach(name, { namespacePath: name })
  host.namespaces.set('replaced', 2).set('late', 3).delete('gone')
  expect([...host.allocator.findDead().keys()]).toEqual(['web/gone/eth0', 'web/replaced/eth0'])
})

describe('a scan of the kernel', () => {
  const RECOVERED = 'recovered-10.1.0.2'

  test('leaves the record of a running container alone, and replaces that of a stopped one', () => {
    const host = new Host()
    host.attach('stopped', { namespacePath: 'gone' })
    host.attach('running')
    expect(host.scan(2, [foundAt(1), foundAt(2)])).toHaveLength(1)
    expect(host.containers).toEqual(['running', RECOVERED])
    host.start()
    expect(host.containers).toEqual(['running', RECOVERED])
    expect(host.allocator.findOrphans([])).toEqual(['web/running/eth0'])
  })

  test('reserves a further address of a known container without duplicating its ports', () => {
    const host = new Host()
    host.attach('a', fixed('10.1.0.2', 'fd00::5'))
    expect(host.scan(2, [{ ...foundAt(1), portMappings: [HTTP] }])).toMatchObject([
      { attached: [{ address: 'fd00::2' }], portMappings: [] },
    ])
    expect(host.usage?.free, 'the second port is not accounted for').toBe(0)
  })

  test.for<[string, (host: Host) => unknown, number]>([
    ['a running container', (host) => host.attach('a'), 4],
    ['a stopped container', (host) => host.attach('a', { namespacePath: 'gone' }), 0],
    ['a container of another network', (host) => host.attach('a', { network: DCOS.name }), 0],
    [
      'a container of an earlier scan',
      (host) => host.allocator.reserve([foundAt(1)], new Map()),
      0,
    ],
  ])(
    'closes the subnet of an unidentified port unless its container is recorded: %s',
    ([, record, free]) => {
      const host = new Host()
      record(host)
      host.scan(1, [foundAt(9, OTHER_SUBNET)])
      expect(host.usage?.free).toBe(free)
    },
  )

  test('does not close a subnet that was leased after the first scan', () => {
    const host = new Host()
    const later = blockOf(WEB, 1)
    host.scan(1, [], [...SUBNET.subnets])
    host.hold(SUBNET, later)
    host.scan(1, [], [...SUBNET.subnets, ...later.subnets])
    expect(host.attach('a')).toContain('10.1.0.10')
  })

  test('releases a recovered container only once every port of its bridge is identified', () => {
    const host = new Host()
    host.scan(2, [foundAt(1), foundAt(1, OTHER_SUBNET)])
    host.scan(1)
    expect(host.containers).toEqual([RECOVERED])
    host.scan(0)
    expect([host.containers, host.allocator.dependsOnKernel]).toEqual([[], false])
  })
})

describe('Docker', () => {
  test('takes an address over from a recovered record and from its own earlier container', () => {
    const host = new Host()
    host.scan(1, [foundAt(3)])
    expect(host.allocator.mirrorDocker([dockerAt('a', 3), dockerAt('b', 4)])).toEqual([])
    expect([host.containers, host.file.records(), host.usage?.used]).toEqual([['a', 'b'], [], 2])
    expect(host.allocator.mirrorDocker([dockerAt('a', 4), dockerAt('b', 3)])).toEqual([])
  })

  test('keeps the record of an unchanged container, so that its port is never blocked', () => {
    const host = new Host()
    host.allocator.mirrorDocker([dockerAt('a', 3)])
    host.attach('later')
    host.allocator.mirrorDocker([dockerAt('a', 3)])
    expect(host.containers).toEqual(['a', 'later'])
  })

  test('gets the upper half of a subnet, except for addresses that CNI still uses', () => {
    const host = new Host()
    host.attach('gone', fixed('10.1.0.4'))
    host.attach('kept', fixed('10.1.0.5'))
    host.detach('gone')
    host.uptimeMs += COOLDOWN_MS
    host.hasDocker = true
    expect(() => host.attach('a', fixed('10.1.0.4'))).toThrow('Docker assigns')
    host.attach('a', fixed('10.1.0.3'))
    host.attach('kept', fixed('10.1.0.5', 'fd00::2'))
    expect(() => host.attach('b')).toThrow('all addresses are in use')
  })
})

describe('the database', () => {
  test('rejects a second holder of an address, and records nothing of it', () => {
    const { file } = new Host()
    const put = (name: string) => file.put({ ...dockerAt(name, 1), boot: 'first' }, 0)
    put('a')
    expect(() => put('b')).toThrow('another attachment has 10.1.0.2')
    expect(file.records()).toHaveLength(1)
  })

  test('is locked against a second daemon, and rejected in a newer format', () => {
    const path = join(testDirectory(), 'attachments.sqlite')
    const [first, second] = [new AttachmentDb(path), new DatabaseSync(path)]
    const upgrade = () => second.exec('PRAGMA user_version = 2')
    expect(upgrade).toThrow('locked')
    first.close()
    upgrade()
    second.close()
    expect(() => new AttachmentDb(path)).toThrow('newer navstar')
  })
})
