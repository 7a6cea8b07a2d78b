/**
 * Implements `EbpfKernelApi` on the real kernel. It probes BPF features, loads the programs, and
 * pins maps and links in a directory that is named after the layout version. A restarted daemon
 * reuses those pins, so traffic is not interrupted.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { NavstarError } from '../../../base/errors.ts'
import {
  areBpfLinksAttached,
  type BpfMap,
  loadBpfObject,
  openPinnedMap,
  probeBpfFeatures,
  readBpfLinkState,
  watchRingBuffer,
} from '../../../kernel/bpf.ts'
import { openNamespace } from '../../../kernel/namespace.ts'
import { canDestroySockets, destroySockets } from '../../../kernel/sockets.ts'
import { CallerReader } from './callers.ts'
import { CGROUP_PROGRAMS, type EbpfKernelApi, SOCK_OPS_PROGRAM } from './ebpf.ts'
import type { EbpfFeatures } from './entries.ts'

/** Where the eBPF dataplane is attached and pinned. */
export interface EbpfPaths {
  /** The cgroup2 directory to which the BPF programs are attached. */
  readonly cgroup: string
  /** The directory in a BPF file system in which maps, programs and links are pinned. */
  readonly pinDirectory: string
  /** The host's network namespace, such as `/run/netns/blue`. Defaults to that of this process. */
  readonly namespace?: string
}

export interface EbpfLoadOptions extends EbpfPaths {
  /** True if only the sockets of the host's network namespace are translated. */
  readonly isHostOnly?: boolean
}

/** The name of the bpffs subdirectory for navstar's pins. It changes with the BPF map layout. */
export const LAYOUT_VERSION = 'v5'

/**
 * The capacities of the two largest BPF maps. They hold 250,000 backends plus as many replacements,
 * because new entries are written before old ones are deleted. Larger maps would slow each
 * dump, which takes about 5 ms per million hash buckets.
 */
const MAP_SIZES = { slots: 524_288, members: 524_288 } as const

const MAPS = [
  'vips',
  'slots',
  'members',
  'measures',
  'cursors',
  'ranges',
  'origins',
  'flows',
  'affinities',
  'connections',
  'fall_through',
  'rejections',
] as const

type Maps = EbpfKernelApi['maps']

/** The kernel features without which the eBPF dataplane cannot run. */
const REQUIRED = ['cgroup_link', 'bpf_file_system', 'cgroup2']

/**
 * The ways to identify a client for session affinity, best first, with the BPF helper that each
 * needs. The values match `enum client_by` in `client.h`.
 */
const CLIENT_BY = [
  ['bpf_get_netns_cookie', 1],
  ['bpf_get_current_cgroup_id', 2],
] as const

/** Loads the programs and opens the maps. @throws NavstarError `BPF_LOAD_FAILED` */
export async function loadEbpf(options: EbpfLoadOptions): Promise<EbpfKernelApi> {
  const { cgroup, pinDirectory, namespace, isHostOnly } = options
  const directory = join(pinDirectory, LAYOUT_VERSION)
  const probed = await probeBpfFeatures()
  const features = toFeatures(probed, await canDestroySockets())
  try {
    const hostNamespace = await readNamespaceCookie(namespace)
    const object = await loadBpfObject({
      object: 'l4lb',
      pinDirectory: directory,
      constants: {
        has_set_retval: probed.has('bpf_set_retval') ? 1 : 0,
        has_sock_ops: features.tracksConnections ? 1 : 0,
        client_by: clientBy(probed),
        host_namespace: hostNamespace ?? 0,
        has_cgroup_id: probed.has('bpf_get_current_cgroup_id') ? 1 : 0,
        is_host_only: isHostOnly ? 1 : 0,
      },
      maxEntries: MAP_SIZES,
      leftOut: features.tracksConnections ? [] : [SOCK_OPS_PROGRAM],
    })
    const maps = openMaps((name) => object.map(name))
    const callerMaps = { callers: object.map('callers'), quotas: object.map('caller_quotas') }
    const callers = new CallerReader(callerMaps, { cgroup, hostNamespace })
    return {
      maps,
      callers,
      features,
      destroySockets: (protocol, targets) => destroySockets(cgroup, protocol, targets),
      watchTraffic: (delayMs, wake) => watchRingBuffer(join(directory, 'wakeups'), delayMs, wake),
      attach: (program) =>
        object.attachCgroup({ program, cgroup, linkPin: linkPin(directory, program) }),
      areAttached: (programs) => areAttached(directory, programs),
      isCurrent: (program) =>
        object.isAttached({ program, cgroup, linkPin: linkPin(directory, program) }),
      close: () => {
        for (const map of Object.values(maps)) map.close()
        callers.close()
        object.close()
      },
    }
  } catch (cause) {
    throw new NavstarError('BPF_LOAD_FAILED', { attempt: `load programs for ${cgroup}`, cause })
  }
}

/** Opens the BPF maps that the daemon has pinned, read-only. A missing map appears empty. */
export async function openEbpfReadOnly({ pinDirectory }: EbpfPaths): Promise<EbpfKernelApi> {
  const directory = join(pinDirectory, LAYOUT_VERSION)
  const opened = await Promise.all(MAPS.map((name) => openOrEmpty(join(directory, name))))
  const maps = openMaps((name) => opened[MAPS.indexOf(name)] ?? EMPTY_MAP)
  return {
    maps,
    features: toFeatures(await probeBpfFeatures(), await canDestroySockets()),
    isReadOnly: true,
    destroySockets: () => Promise.reject(new Error('the dataplane is read-only')),
    attach: () => Promise.reject(new Error('the dataplane is read-only')),
    areAttached: (programs) => areAttached(directory, programs),
    isCurrent: async (program) =>
      (await readBpfLinkState(linkPin(directory, program)))?.isAttached === true,
    close: () => {
      for (const map of opened) map.close()
    },
  }
}

/**
 * Checks that the kernel has the required BPF features.
 *
 * @returns a description of the dataplane for operators
 * @throws Error that lists the missing features
 */
export async function probeEbpf(cgroup: string): Promise<string> {
  const probed = await probeBpfFeatures()
  const programs = CGROUP_PROGRAMS.filter((program) => program !== SOCK_OPS_PROGRAM)
  const needed = [...REQUIRED, ...programs.map((program) => `cgroup/${program}`)]
  const missing = needed.filter((name) => !probed.has(name))
  if (missing.length > 0) throw new Error(`the kernel or this process lacks ${missing.join(', ')}`)
  return `BPF programs load and attach at connect time, for processes below ${cgroup}`
}

function toFeatures(probed: ReadonlySet<string>, canDestroy: boolean): EbpfFeatures {
  return {
    tracksConnections: probed.has(`cgroup/${SOCK_OPS_PROGRAM}`),
    identifiesClients: clientBy(probed) !== 0,
    canDestroySockets: canDestroy,
  }
}

async function readNamespaceCookie(path: string | undefined): Promise<number | undefined> {
  const namespace = await openNamespace(path)
  try {
    return await namespace.cookie()
  } finally {
    namespace.close()
  }
}

function clientBy(probed: ReadonlySet<string>): number {
  return CLIENT_BY.find(([name]) => probed.has(name))?.[1] ?? 0
}

function openMaps(open: (name: (typeof MAPS)[number]) => BpfMap): Maps {
  return {
    vips: open('vips'),
    slots: open('slots'),
    members: open('members'),
    measures: open('measures'),
    cursors: open('cursors'),
    ranges: open('ranges'),
    origins: open('origins'),
    flows: open('flows'),
    affinities: open('affinities'),
    connections: open('connections'),
    fallThrough: open('fall_through'),
    rejections: open('rejections'),
  }
}

function linkPin(directory: string, program: string): string {
  return join(directory, `link-${program}`)
}

function areAttached(directory: string, programs: readonly string[]): Promise<boolean> {
  return areBpfLinksAttached(programs.map((program) => linkPin(directory, program)))
}

async function openOrEmpty(path: string): Promise<BpfMap> {
  return existsSync(path) ? openPinnedMap(path) : EMPTY_MAP
}

const EMPTY_MAP: BpfMap = {
  update: () => Promise.reject(new Error('the dataplane is read-only')),
  delete: () => Promise.reject(new Error('the dataplane is read-only')),
  dump: () => Promise.resolve({ keys: new Uint8Array(), values: new Uint8Array() }),
  close: () => undefined,
}
