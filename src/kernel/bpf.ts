/**
 * Typed access to BPF through the native addon: loading objects, reading and writing maps,
 * inspecting pinned links, probing kernel features and removing tc programs from network devices.
 * Objects that are pinned in the BPF file system outlive this process.
 *
 * **Source:** `include/uapi/linux/bpf.h`
 */
import type * as native from '../../native/addon/native.d.ts'
import { loadAddon } from './native.ts'
import { findBpfMount, findCgroupRoot } from './procfs.ts'

/**
 * The entries of a BPF map as two packed byte arrays: all keys, and all values in the same order.
 */
export type BpfMapEntries = Readonly<native.PackedBpfMapEntries>

/** The place of the overlay's fast path below the pin directory. */
export const OVERLAY_PINS = 'overlay'

/** An open BPF hash or array map. */
export interface BpfMap {
  /**
   * Writes BPF map entries. Returns one errno per entry, or an empty list if all writes succeeded.
   */
  update(keys: Uint8Array, values: Uint8Array): Promise<readonly number[]>
  /**
   * Deletes BPF map entries. Returns an empty list if all deletions succeeded. Otherwise the list
   * has one errno per key, such as ENOENT for a missing key.
   */
  delete(keys: Uint8Array): Promise<readonly number[]>
  dump(): Promise<BpfMapEntries>
  close(): void
}

/** Whether a pinned BPF link is still attached, and which program it runs. */
export type BpfLinkAttachmentStatus = Readonly<native.BpfLinkAttachmentStatus>

/**
 * Loads a compiled BPF object file into the kernel, which verifies its programs. Maps that are
 * already pinned are reused. Closing the object leaves pinned maps and links in place.
 */
export function loadBpfObject(options: native.BpfLoadOptions): Promise<native.BpfObject> {
  return loadAddon().BpfObject.load(options)
}

/** Opens the map that is pinned at `path` in a BPF file system. */
export function openPinnedMap(path: string): Promise<BpfMap> {
  return loadAddon().BpfMap.openPinned(path)
}

/**
 * Watches the BPF ring buffer that is pinned at the path `pin`. `wake` is called `delayMs` after a
 * BPF program writes to it, and only once for all writes within that delay.
 */
export function watchRingBuffer(
  pin: string,
  delayMs: number,
  wake: () => void,
): native.BpfRingBufferWatcher {
  return new (loadAddon().BpfRingBufferWatcher)(pin, delayMs, wake)
}

/**
 * Reads the state of the BPF link that is pinned at the path `pin`, or returns undefined if there
 * is none.
 */
export async function readBpfLinkState(pin: string): Promise<BpfLinkAttachmentStatus | undefined> {
  return (await loadAddon().bpfLinkState(pin)) ?? undefined
}

/**
 * Returns true if each path in `pins` holds a BPF link that is still attached. This is five times
 * faster than calling `readBpfLinkState` for each path.
 */
export function areBpfLinksAttached(pins: readonly string[]): Promise<boolean> {
  return loadAddon().areBpfLinksAttached([...pins])
}

/**
 * Probes the kernel and returns the names of the supported features, such as `cgroup/connect4` or
 * `bpf_set_retval`. The set includes `bpf_file_system` and `cgroup2` if those are mounted.
 */
export async function probeBpfFeatures(): Promise<ReadonlySet<string>> {
  const features = new Set(await loadAddon().bpfFeatures())
  if ((await findBpfMount()) !== undefined) features.add('bpf_file_system')
  if ((await findCgroupRoot()) !== undefined) features.add('cgroup2')
  return features
}

/** Attaches programs to the devices of one network namespace. */
export interface TcProgramApi {
  /**
   * Attaches a program through a pinned TCX link, or replaces the program of that link. Returns false
   * if the device no longer exists.
   */
  attach(options: native.TcxAttachOptions): Promise<boolean>
  /**
   * Lists the qdiscs, e.g. `[7, 'tbf']`, except `clsact` qdiscs without filters. A device without a
   * qdisc has the kind `noqueue`.
   */
  qdiscs(): Promise<readonly (readonly [linkIndex: number, kind: string])[]>
}
