/** External changes to the kernel objects of a dataplane, which it must detect and repair. */
import { rm } from 'node:fs/promises'
import { execCommand } from '../../../src/base/exec.ts'
import { type BpfMap, openPinnedMap } from '../../../src/kernel/bpf.ts'
import type { DataplaneKind } from '../../../src/l4lb/dataplane/dataplane.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import {
  encodeEndpoint,
  encodeVipBackendKey,
  encodeVipKey,
  encodeVipValue,
  STRUCT_SIZES,
  type VipBpfMapValue,
} from '../../../src/l4lb/dataplane/ebpf/maps.ts'
import { packUint32s } from '../../../src/l4lb/dataplane/slots.ts'
import type { Service } from '../../../src/model/vip.ts'
import { IPVS_TAMPERINGS } from './ipvs-tampering.ts'
import { type DataplaneFixture, service } from './rig.ts'

/** The VIP whose individual entries are deleted. */
const VICTIM: Service = service('tcp', ['11.4.0.1', 80], [])

/** One kind of external change. */
export interface Tampering {
  readonly what: string
  readonly inflict: (fixture: DataplaneFixture) => Promise<unknown>
}

/** Returns every kind of tampering that applies to this dataplane. */
export function listTamperings(kind: DataplaneKind): readonly Tampering[] {
  return DAMAGES[kind]
}

const NFTABLES: readonly Tampering[] = [
  nft(
    'an element of vips4 is deleted',
    'delete element inet navstar vips4 { 11.4.0.1 . tcp . 80 }',
  ),
  nft('all elements of vips4 are deleted', 'flush set inet navstar vips4'),
  nft('all elements of slots4 are deleted', 'flush map inet navstar slots4'),
  nft('all elements of slots6 are deleted', 'flush map inet navstar slots6'),
  nft('an element is added', 'add element inet navstar vips4 { 11.4.9.9 . tcp . 80 }'),
  nft(
    'the slot selector of a VIP is changed',
    'delete element inet navstar sizes4 { 11.4.0.1 . tcp . 80 }; add element inet navstar sizes4 { 11.4.0.1 . tcp . 80 : 0x10000002 }',
  ),
  nft('a set of another version is there', 'add set inet navstar left4 { type ipv4_addr; }'),
  nft('the set of links is emptied', 'flush set inet navstar hairpin'),
  nft('the set of backends is emptied', 'flush set inet navstar self4'),
  nft('the rules of chain translate are deleted', 'flush chain inet navstar translate'),
  nft('the rules of a slot chain are deleted', 'flush chain inet navstar use-slot'),
  nft('the rules of a base chain are deleted', 'flush chain inet navstar output'),
  nft(
    'a base chain is deleted',
    'flush chain inet navstar postrouting; delete chain inet navstar postrouting',
  ),
  nft('a rule is added', 'insert rule inet navstar prerouting tcp dport 80 accept'),
  nft(
    'a base chain is added',
    'add chain inet navstar extra { type filter hook output priority 0; }; add rule inet navstar extra tcp dport != 1 drop',
  ),
  { what: 'one rule is deleted', inflict: deleteFirstRule },
  nft('the table is deleted', 'delete table inet navstar'),
  nft('the table is made anew and empty', 'delete table inet navstar; add table inet navstar'),
  ip('the route to the IPv4 block is deleted', '-4', 'route', 'delete', '11.0.0.0/8'),
  ip('the route to the IPv6 block is deleted', '-6', 'route', 'delete', 'fd01:c::/64'),
]

/** An entry without options. */
const PLAIN: VipBpfMapValue = {
  slots: 0,
  algorithm: 'random',
  firstHead: 0,
  heads: 0,
  affinitySeconds: 0,
}

const EBPF: readonly Tampering[] = [
  ...(
    [
      ['has another algorithm', { algorithm: 'rr' }],
      ['has another affinity', { affinitySeconds: 5 }],
      ['has heads elsewhere', { firstHead: 1 }],
      ['has fewer heads', { heads: 1 }],
    ] satisfies [string, Partial<VipBpfMapValue>][]
  ).map(([what, wrong]) =>
    map(`a VIP ${what}`, 'vips', (vips) => {
      const value = encodeVipValue({ ...PLAIN, slots: 2, heads: 2, ...wrong })
      return vips.update(encodeVipKey(VICTIM), value)
    }),
  ),
  map('a VIP has an unknown algorithm', 'vips', async (vips) => {
    const value = encodeVipValue(PLAIN)
    await vips.update(encodeVipKey(VICTIM), value.fill(255, 4, 8))
  }),
  map('an entry of vips is deleted', 'vips', (vips) => vips.delete(encodeVipKey(VICTIM))),
  map('all entries of vips are deleted', 'vips', empty),
  map('all entries of slots are deleted', 'slots', empty),
  map('all entries of members are deleted', 'members', empty),
  map('one entry of slots is deleted', 'slots', async (slots) =>
    slots.delete((await slots.dump()).keys.slice(0, STRUCT_SIZES.slotKey)),
  ),
  map('one entry of members is deleted', 'members', async (members) =>
    members.delete((await members.dump()).keys.slice(0, STRUCT_SIZES.memberKey)),
  ),
  map('a VIP is added', 'vips', (vips) =>
    vips.update(
      encodeVipKey({ ...VICTIM, port: 99 as never }),
      encodeVipValue({ ...PLAIN, slots: 2 }),
    ),
  ),
  map('a slot is added', 'slots', (slots) =>
    slots.update(
      Buffer.concat([encodeVipKey(VICTIM), packUint32s([4_000_000])]),
      encodeEndpoint(VICTIM),
    ),
  ),
  map('a member is added', 'members', (members) =>
    members.update(encodeVipBackendKey(encodeVipKey(VICTIM), VICTIM), packUint32s([1])),
  ),
  map('the ranges are cleared', 'ranges', async (ranges) => {
    const { keys, values } = await ranges.dump()
    await ranges.update(keys, new Uint8Array(values.length))
  }),
  {
    what: 'a link is detached',
    inflict: (fixture) =>
      execCommand('bpftool', ['link', 'detach', 'pinned', linkPin(fixture, 'connect4')]),
  },
  { what: 'the pin of a link is removed', inflict: (fixture) => rm(linkPin(fixture, 'sendmsg4')) },
  {
    what: 'the pins of all links are removed',
    inflict: (fixture) =>
      Promise.all(
        ['connect4', 'connect6', 'sendmsg4', 'sendmsg6', 'recvmsg4', 'recvmsg6', 'sock_ops'].map(
          (program) => rm(linkPin(fixture, program)),
        ),
      ),
  },
]

const DAMAGES: Readonly<Record<DataplaneKind, readonly Tampering[]>> = {
  ebpf: EBPF,
  nftables: NFTABLES,
  ipvs: IPVS_TAMPERINGS,
}

function nft(what: string, command: string): Tampering {
  return { what, inflict: (fixture) => inHost(fixture, 'nft', command) }
}

function ip(what: string, ...args: readonly string[]): Tampering {
  return { what, inflict: (fixture) => inHost(fixture, 'ip', ...args) }
}

/** Runs a command in the host's network namespace and returns its output. */
export function inHost(fixture: DataplaneFixture, ...command: readonly string[]): Promise<string> {
  return execCommand('nsenter', [`--net=${fixture.sandbox.namespacePath('host')}`, ...command])
}

async function deleteFirstRule(fixture: DataplaneFixture): Promise<void> {
  const text = await inHost(fixture, 'nft', '-a', 'list', 'chain', 'inet', 'navstar', 'prerouting')
  const handle = /jump translate # handle (\d+)/.exec(text)?.[1] ?? ''
  await inHost(fixture, 'nft', 'delete', 'rule', 'inet', 'navstar', 'prerouting', 'handle', handle)
}

function map(what: string, name: string, change: (map: BpfMap) => Promise<unknown>): Tampering {
  const inflict = async ({ sandbox: places }: DataplaneFixture) => {
    const opened = await openPinnedMap(`${places.pinDirectory}/${LAYOUT_VERSION}/${name}`)
    await change(opened)
    opened.close()
  }
  return { what, inflict }
}

async function empty(opened: BpfMap): Promise<void> {
  await opened.delete((await opened.dump()).keys)
}

function linkPin({ sandbox: places }: DataplaneFixture, program: string): string {
  return `${places.pinDirectory}/${LAYOUT_VERSION}/link-${program}`
}
