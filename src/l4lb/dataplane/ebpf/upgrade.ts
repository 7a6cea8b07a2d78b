/**
 * Takes over the pinned BPF objects of an older navstar version without breaking connections.
 *
 * The services are copied into this version's BPF maps. Maps whose format is unchanged are reused.
 * The pin of each BPF link moves to this version's bpffs directory, and the kernel replaces the
 * link's program atomically. Finally the old pins are removed. A crash at any point leaves a
 * working dataplane, and the next start resumes the upgrade.
 */
import { existsSync, readdirSync } from 'node:fs'
import { link, mkdir, rename, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { type BpfMap, OVERLAY_PIN_SUBDIRECTORY, openPinnedMap } from '../../../kernel/bpf.ts'
import { type Backend, type Service, type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import { readUint32 } from '../slots.ts'
import { BPF_STRUCT_SIZES, decodeEndpoint, decodeVipKey } from './maps.ts'

/** The pinned BPF maps and links of an older navstar version with a different map layout. */
export interface PreviousVersionBpfPins {
  /** The name of the older version's BPF pin directory, such as `v1`. */
  readonly version: string
  /** True while the older navstar version's BPF maps and links are still pinned. */
  readonly isPinned: boolean
  /** Reads the services, without their VIP options, from the older navstar version's BPF maps. */
  services(): Promise<readonly Service[]>
  /** Unpins the remaining BPF maps and links of the older navstar version. */
  remove(): Promise<void>
}

/**
 * The older versions of navstar's BPF maps that can be upgraded, newest first. In each version, the
 * maps `vips` and `members` have the same key format as today. `unchanged` names the maps whose
 * format has not changed, so that they can be reused directly.
 */
const VERSIONS = [
  {
    version: 'v2',
    unchanged: [
      ...['flows', 'origins', 'affinities', 'connections', 'measures', 'cursors'],
      ...['tracked', 'links', 'ranges', 'stats', 'blanks'],
    ],
  },
  { version: 'v1', unchanged: ['flows', 'origins'] },
] as const

/**
 * Finds the BPF pins of the most recent older navstar version, and hard-links its compatible maps
 * into the current pin directory. This must run before the BPF object is loaded, because loading
 * creates any map that is not pinned yet.
 *
 * @param directory the pin directory of this version
 */
export async function reusePreviousVersionBpfMaps(
  pinDirectory: string,
  directory: string,
): Promise<PreviousVersionBpfPins | undefined> {
  const found = VERSIONS.find(({ version }) => hasLoadBalancerPins(pinDirectory, version))
  if (found === undefined) return undefined
  const old = join(pinDirectory, found.version)
  await mkdir(directory, { recursive: true, mode: 0o700 })
  for (const map of found.unchanged) {
    const isNew = existsSync(join(old, map)) && !existsSync(join(directory, map))
    if (isNew) await link(join(old, map), join(directory, map))
  }
  return {
    version: found.version,
    get isPinned(): boolean {
      return hasLoadBalancerPins(pinDirectory, found.version)
    },
    services: () => readServices(old),
    remove: () => rm(old, { recursive: true, force: true }),
  }
}

/** True if a version's directory exists, unless it holds only the overlay's fast path. */
export function hasLoadBalancerPins(pinDirectory: string, version: string): boolean {
  const directory = join(pinDirectory, version)
  if (!existsSync(directory)) return false
  const isForeign = (pin: string) => join(version, pin) === OVERLAY_PIN_SUBDIRECTORY
  return version !== dirname(OVERLAY_PIN_SUBDIRECTORY) || !readdirSync(directory).every(isForeign)
}

/**
 * Moves a BPF link's pin from an older navstar version's directory to this version's directory.
 * Does nothing if the link is already pinned there.
 */
export async function moveBpfLinkPin(
  { version }: PreviousVersionBpfPins,
  pin: { readonly pinDirectory: string; readonly own: string; readonly name: string },
): Promise<void> {
  const old = join(pin.pinDirectory, version, pin.name)
  if (existsSync(old) && !existsSync(pin.own)) await rename(old, pin.own)
}

async function readServices(directory: string): Promise<readonly Service[]> {
  const pins = ['vips', 'members'].map((name) => join(directory, name))
  if (!pins.every((pin) => existsSync(pin))) return []
  const keys = await withMap(join(directory, 'vips'), async (map) => (await map.dump()).keys)
  const members = await withMap(join(directory, 'members'), (map) => map.dump())
  const backends = new Map<ServiceKey, Backend[]>()
  for (let at = 0; at * BPF_STRUCT_SIZES.memberKey < members.keys.length; at++) {
    const vip = decodeVipKey(members.keys, at * BPF_STRUCT_SIZES.memberKey)
    if (vip === undefined) continue
    const endpoint = decodeEndpoint(
      members.keys,
      at * BPF_STRUCT_SIZES.memberKey + BPF_STRUCT_SIZES.vipKey,
    )
    const weight = readUint32(members.values, at * BPF_STRUCT_SIZES.memberValue)
    const known = backends.get(serviceKeyOf(vip)) ?? []
    backends.set(serviceKeyOf(vip), [...known, { ...endpoint, weight }])
  }
  const services: Service[] = []
  for (let offset = 0; offset < keys.length; offset += BPF_STRUCT_SIZES.vipKey) {
    const vip = decodeVipKey(keys, offset)
    if (vip === undefined) continue
    services.push({ ...vip, backends: backends.get(serviceKeyOf(vip)) ?? [] })
  }
  return services
}

async function withMap<T>(path: string, use: (map: BpfMap) => Promise<T>): Promise<T> {
  const map = await openPinnedMap(path)
  try {
    return await use(map)
  } finally {
    map.close()
  }
}
