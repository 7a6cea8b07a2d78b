/**
 * Finds the kernel objects of the eBPF, nftables and IPVS dataplanes, without any state of the daemon
 * that created them. Removal is immediate and does not wait for open connections to close.
 */
import { existsSync } from 'node:fs'
import { readdir, rm, rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import { ignoreError } from '../../base/errors.ts'
import { openPinnedMap } from '../../kernel/bpf.ts'
import { ipvsServiceKey } from '../../kernel/ipvs.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import { assertApplied, runKernelWrite } from '../../kernel/operation.ts'
import { findOwnedRoutes, findOwnedTable, type OwnedObjects } from '../../kernel/owned.ts'
import { listIsolatedNamespaces } from '../balancer/isolated-namespaces.ts'
import type { L4lbOptions } from '../config.ts'
import { DATAPLANE_ORDER, type DataplaneKind } from './dataplane.ts'
import { listOwnIpvsServices } from './ipvs/entries.ts'
import { IPVS_ROUTE_PROTOCOL as IPVS_ROUTES } from './ipvs/host-setup.ts'
import { IPVS_TABLE } from './ipvs/nft-rules.ts'
import { NFT_TABLE_NAME } from './nftables/ruleset.ts'
import { NFTABLES_ROUTE_PROTOCOL as NFTABLES_ROUTES } from './nftables/vip-routes.ts'

/**
 * The BPF maps whose contents go into a support bundle (the diagnostics archive): the VIPs, their
 * backend selection tables and their backends.
 */
const DUMPED_MAPS = ['vips', 'slots', 'members']

/** The subdirectories of the pin directory, one per layout of the maps, such as `v2`. */
const LAYOUT_DIRECTORY = /^v\d+$/

/**
 * Lists the BPF pins, nftables tables, IPVS services and routes that the load balancer created.
 * This includes those inside the network namespaces of containers that have no route to the host.
 */
export async function findL4lbObjects(
  host: NetNamespace,
  options: L4lbOptions,
  kinds: readonly DataplaneKind[] = DATAPLANE_ORDER,
): Promise<OwnedObjects[]> {
  const containers = await listIsolatedNamespaces(options.namespaceDirectory)
  return [
    ...(kinds.includes('ebpf') ? [pins(options.pinDirectory)] : []),
    ...kinds.flatMap((kind) => findInNamespace(host, kind)),
    ...containers.map(({ path }) => findInContainer(path, kinds)),
  ]
}

/** Returns the first of `kinds` that an earlier daemon has left in the kernel. */
export async function findProgrammedDataplane(
  kinds: readonly DataplaneKind[],
  { pinDirectory }: L4lbOptions,
): Promise<DataplaneKind | undefined> {
  const host = await openNamespace()
  const objects = {
    ebpf: pins(pinDirectory),
    nftables: findOwnedTable(host, NFT_TABLE_NAME),
    ipvs: findIpvsServices(host),
  }
  try {
    for (const kind of kinds) for await (const _ of objects[kind]) return kind
    return undefined
  } finally {
    host.close()
  }
}

/** Removes all objects of these dataplanes, and returns their number. */
export async function removeDataplanes(
  kinds: readonly DataplaneKind[],
  options: L4lbOptions,
): Promise<number> {
  const host = await openNamespace()
  try {
    let count = 0
    for (const objects of await findL4lbObjects(host, options, kinds)) {
      for await (const owned of objects) {
        await owned.remove()
        count++
      }
    }
    return count
  } finally {
    host.close()
  }
}

export async function listPinDirectories(pinDirectory: string): Promise<readonly string[]> {
  const names = await readdir(pinDirectory).catch(ignoreError('ENOENT'))
  return names?.filter((name) => LAYOUT_DIRECTORY.test(name)) ?? []
}

function findInNamespace(kernel: NetNamespace, kind: DataplaneKind): OwnedObjects[] {
  switch (kind) {
    case 'ebpf':
      return [] // The socket hooks belong to a cgroup.
    case 'nftables':
      return [findOwnedRoutes(kernel, NFTABLES_ROUTES), findOwnedTable(kernel, NFT_TABLE_NAME)]
    case 'ipvs':
      return [
        findIpvsServices(kernel),
        findOwnedRoutes(kernel, IPVS_ROUTES),
        findOwnedTable(kernel, IPVS_TABLE),
      ]
  }
}

async function* findInContainer(path: string, kinds: readonly DataplaneKind[]): OwnedObjects {
  const kernel = await openNamespace(path)
  try {
    for (const scan of kinds.flatMap((kind) => findInNamespace(kernel, kind))) {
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
