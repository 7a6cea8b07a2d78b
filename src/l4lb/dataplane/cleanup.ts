/**
 * Lists every kernel object of the eBPF, nftables and IPVS dataplanes, for `navstar host reset` and the
 * support bundle. Removal is immediate and does not wait for open connections to close.
 */
import { existsSync } from 'node:fs'
import { readdir, rm, rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import { openPinnedMap } from '../../kernel/bpf.ts'
import { ipvsServiceKey } from '../../kernel/ipvs.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import { assertApplied, runKernelWrite } from '../../kernel/operation.ts'
import { findOwnedRoutes, findOwnedTable, type OwnedObjects } from '../../kernel/owned.ts'
import { listIsolatedNamespaces } from '../balancer/isolated-namespaces.ts'
import type { L4lbOptions } from '../config.ts'
import { listPinDirectories } from './ebpf/retire.ts'
import { listOwnIpvsServices } from './ipvs/entries.ts'
import { IPVS_ROUTE_PROTOCOL as IPVS_ROUTES } from './ipvs/host-setup.ts'
import { IPVS_TABLE } from './ipvs/nft-rules.ts'
import { NFTABLES_ROUTE_PROTOCOL as NFTABLES_ROUTES } from './nftables/host-setup.ts'
import { NFT_TABLE_NAME } from './nftables/ruleset.ts'

/**
 * The BPF maps whose contents go into a support bundle (the diagnostics archive): the VIPs, their
 * backend selection tables and their backends.
 */
const DUMPED_MAPS = ['vips', 'slots', 'members']

/**
 * Lists the BPF pins, nftables tables, IPVS services and routes that the load balancer created.
 * This includes those inside the network namespaces of containers that have no route to the host.
 */
export async function findL4lbObjects(
  host: NetNamespace,
  options: L4lbOptions,
): Promise<OwnedObjects[]> {
  const containers = await listIsolatedNamespaces(options.namespaceDirectory)
  return [
    pins(options.pinDirectory),
    ...findPacketDataplaneObjects(host),
    ...containers.map(({ path }) => findInContainer(path)),
  ]
}

function findPacketDataplaneObjects(kernel: NetNamespace): OwnedObjects[] {
  return [
    findIpvsServices(kernel),
    ...[NFTABLES_ROUTES, IPVS_ROUTES].map((protocol) => findOwnedRoutes(kernel, protocol)),
    ...[NFT_TABLE_NAME, IPVS_TABLE].map((table) => findOwnedTable(kernel, table)),
  ]
}

async function* findInContainer(path: string): OwnedObjects {
  const kernel = await openNamespace(path)
  try {
    for (const scan of findPacketDataplaneObjects(kernel)) {
      for await (const owned of scan) yield { ...owned, name: `${owned.name} in ${path}` }
    }
  } finally {
    kernel.close()
  }
}

async function* findIpvsServices({ ipvs }: NetNamespace): OwnedObjects {
  if ((await ipvs.version()) === undefined) return
  for (const service of await listOwnIpvsServices(ipvs)) {
    const { key } = service
    const name = `IPVS service ${ipvsServiceKey(key)}`
    const remove = async () =>
      assertApplied(`remove ${name}`, await ipvs.apply([{ kind: 'deleteService', key }]))
    yield { name, read: () => service, remove }
  }
}

/**
 * Lists navstar's BPF pins for removal. Unpinning a BPF link also detaches its program from the
 * cgroup. The directory is removed only if it is empty, because it may contain third-party pins.
 */
async function* pins(directory: string): OwnedObjects {
  for (const version of await listPinDirectories(directory)) {
    const path = join(directory, version)
    const unpin = async () => {
      await rm(path, { recursive: true })
      if ((await readdir(directory)).length === 0) await rmdir(directory)
    }
    yield {
      name: `BPF maps and programs pinned in ${path}`,
      read: async () => {
        const maps = DUMPED_MAPS.map((map) => join(path, map)).filter((pin) => existsSync(pin))
        return { pins: await readdir(path), maps: await Promise.all(maps.map(dump)) }
      },
      remove: () => runKernelWrite(`unpin ${path}`, unpin),
    }
  }
}

async function dump(pin: string): Promise<object> {
  const map = await openPinnedMap(pin)
  try {
    return { pin, ...(await map.dump()) }
  } finally {
    map.close()
  }
}
