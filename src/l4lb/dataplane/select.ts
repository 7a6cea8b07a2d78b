/**
 * Chooses the dataplane, once per start of the daemon (ADR 9). With `auto`, the daemon keeps the one that
 * it finds in the kernel, so only a changed option replaces a dataplane. The new one is then programmed
 * first, and the old one is deleted together with its connections.
 */
import * as v from 'valibot'
import { pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { openStateFile, type StateContext, type StateFile } from '../../base/state-files.ts'
import { isUdpConnectRedirected } from '../../kernel/listeners.ts'
import { findBpfMount } from '../../kernel/procfs.ts'
import { lastAddressOf } from '../../model/cidr.ts'
import { isPassivePhase } from '../../model/migration.ts'
import type { L4lbOptions } from '../config.ts'
import { findProgrammedDataplane, listPinDirectories, removeDataplanes } from './cleanup.ts'
import type { DataplaneKind } from './dataplane.ts'
import { type HostSupport, probeDataplanes } from './open.ts'

export interface DataplaneChoice extends HostSupport {
  /** Why this dataplane was chosen, such as `first usable dataplane`. */
  readonly selectionReason: string
}

export interface StartupChoice {
  readonly choice: DataplaneChoice
  /** Whether each dataplane worked at the start, in order of preference. */
  readonly probes: readonly HostSupport[]
  readonly attachedPrograms: AttachedBpfProgramsFile
}

const PROGRAMMED_POLL_MS = 100
const REMOVAL_RETRY_MS = 5000

/** Probes all dataplanes and chooses one. @throws NavstarError `DATAPLANE_UNAVAILABLE` */
export async function selectDataplane(
  options: L4lbOptions,
  ctx: StateContext,
): Promise<StartupChoice> {
  const probes = await probeDataplanes(options)
  const programmed = await findProgrammedDataplane(listUsable(probes), options)
  const choice = chooseDataplane(probes, options, programmed)
  return { choice, probes, attachedPrograms: new AttachedBpfProgramsFile(ctx) }
}

/**
 * @param programmed the dataplane that an earlier daemon has left in the kernel
 * @throws NavstarError `DATAPLANE_UNAVAILABLE`, with the reason why each candidate is unusable
 */
export function chooseDataplane(
  probes: readonly HostSupport[],
  { dataplane, migration }: Pick<L4lbOptions, 'dataplane' | 'migration'>,
  programmed?: DataplaneKind,
): DataplaneChoice {
  const choose = (wanted: DataplaneKind | undefined, selectionReason: string) => {
    const candidates = probes.filter(({ kind }) => wanted === undefined || kind === wanted)
    const chosen = candidates.find(({ isUsable }) => isUsable)
    if (chosen !== undefined) return { ...chosen, selectionReason }
    throw new NavstarError('DATAPLANE_UNAVAILABLE', {
      attempt: `choose a dataplane (${wanted ?? 'auto'})`,
      cause: candidates.map(({ kind, reason }) => `${kind}: ${reason}`).join('; '),
    })
  }
  if (migration !== undefined) {
    // IPVS rewrites every reply that matches one of its connections, including recently closed ones.
    // That breaks a connection which eBPF has sent to the same backend from the same port, whereas
    // conntrack repairs it for nftables.
    const nftables = listUsable(probes).find((kind) => kind === 'nftables')
    return choose(nftables, 'the host has IPVS services of dcos-net')
  }
  if (dataplane !== 'auto') return choose(dataplane, `--dataplane ${dataplane} is set`)
  if (programmed !== undefined) return choose(programmed, 'it was already in the kernel')
  return choose(undefined, 'first usable dataplane')
}

export function listUsable(probes: readonly HostSupport[]): readonly DataplaneKind[] {
  return probes.filter(({ isUsable }) => isUsable).map(({ kind }) => kind)
}

/**
 * Deletes the objects of the other dataplanes, and retries until that succeeds.
 *
 * @param isProgrammed returns true once the chosen dataplane has all services. Until then, an earlier
 *   one may be the only one that works.
 */
export async function removeUnusedDataplanes(
  { clock, log, health, scope: { signal } }: DaemonContext,
  options: L4lbOptions,
  { choice, probes, attachedPrograms }: StartupChoice,
  isProgrammed: () => boolean,
): Promise<void> {
  if (options.migration === 'blocked') return
  const isStandby = isPassivePhase(options.migration)
  const kept = listKeptDataplanes(choice.kind, isStandby)
  if (kept.includes('ebpf')) attachedPrograms.save(true)
  if (!isStandby) await pollUntil(isProgrammed, { clock, periodMs: PROGRAMMED_POLL_MS, signal })
  const unused = listUsable(probes).filter((kind) => !kept.includes(kind))
  const remove = async () => {
    const objects = await removeDataplanes(unused, options)
    if (objects > 0) log.child('l4lb').info('removed the previous dataplane', { objects })
    if (unused.includes('ebpf')) attachedPrograms.save(false)
    return true
  }
  while (!(await health.attempt('DATAPLANE_CLEANUP_FAILED', remove)))
    await clock.sleep(REMOVAL_RETRY_MS, { signal })
}

/** The `ebpf` dataplane and a daemon on standby remove the nftables table themselves, once it is idle. */
function listKeptDataplanes(chosen: DataplaneKind, isStandby: boolean): readonly DataplaneKind[] {
  if (isStandby) return ['nftables']
  return chosen === 'ebpf' ? ['ebpf', 'nftables'] : [chosen]
}

/** The programs redirect this port even if the host has an nftables table. */
const DISCARD_PORT = 9

/**
 * Records that BPF programs balance connections during this boot. A daemon finds the programs by
 * their pins, and this file lets it tell hidden programs from absent ones.
 */
class AttachedBpfProgramsFile {
  readonly #file: StateFile<true>

  constructor(ctx: StateContext) {
    this.#file = openStateFile(ctx, 'bpf-attached.json', v.literal(true))
  }

  save(areAttached: boolean): void {
    this.#file.saveSync(areAttached || undefined)
  }

  /**
   * Checks that this process can detach the BPF programs of an earlier daemon, if there are any.
   * They would otherwise take connections before the chosen dataplane, with outdated backends.
   *
   * @throws NavstarError `DATAPLANE_UNAVAILABLE`
   */
  async assertReachable(
    { choice, probes }: Pick<StartupChoice, 'choice' | 'probes'>,
    { pinDirectory, ranges }: L4lbOptions,
  ): Promise<void> {
    if (choice.kind === 'ebpf') return
    const mount = await findBpfMount(pinDirectory)
    let obstacle = probes.find(({ kind, isUsable }) => kind === 'ebpf' && !isUsable)?.reason
    if (mount === undefined || !pinDirectory.startsWith(`${mount}/`))
      obstacle = `${pinDirectory} is not on a BPF file system`
    else if ((await listPinDirectories(pinDirectory)).length === 0) return
    if (obstacle === undefined) return
    if (this.#file.status !== 'valid' && !(await areOwnSocketsTranslated(ranges))) return
    throw new NavstarError('DATAPLANE_UNAVAILABLE', {
      attempt: `replace dataplane ebpf with ${choice.kind}`,
      cause: `the BPF programs of an earlier daemon would keep serving outdated backends: ${obstacle}`,
      hint: `Start the daemon with its earlier mounts and privileges, for example with nsenter --net instead of ip netns exec. If the programs are gone, delete ${this.#file.path}.`,
    })
  }
}

/**
 * Detects attached programs by their effect: they redirect unused addresses of the VIP ranges to a
 * closed port. This needs no state file, but only finds programs whose cgroup contains the daemon.
 */
async function areOwnSocketsTranslated(ranges: L4lbOptions['ranges']): Promise<boolean> {
  // The host may use one end of a range for another purpose, and the programs then ignore it.
  for (const address of ranges.flatMap((range) => [range.base, lastAddressOf(range)])) {
    if (await isUdpConnectRedirected(address, DISCARD_PORT)) return true
  }
  return false
}
