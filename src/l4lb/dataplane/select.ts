import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { openStateFile, type StateContext, type StateFile } from '../../base/state-files.ts'
import { isUdpConnectRedirected } from '../../kernel/listeners.ts'
import { findBpfMount } from '../../kernel/procfs.ts'
import { lastAddressOf } from '../../model/cidr.ts'
import type { L4lbOptions } from '../config.ts'
import type { DataplaneKind } from './dataplane.ts'
import { listPinDirectories } from './ebpf/retire.ts'
import {
  chooseDataplane,
  DATAPLANE_ORDER,
  type DataplaneChoice,
  type HostSupport,
  probeDataplanes,
} from './open.ts'

/**
 * The dataplane (eBPF, nftables or IPVS) chosen at start-up, the usability of each alternative, and
 * the file in which an operator's choice is saved.
 */
export interface StartupChoice {
  readonly choice: DataplaneChoice
  readonly probes: readonly HostSupport[]
  /** The state file that keeps the result of `navstar host dataplane switch` across restarts. */
  readonly override: StateFile<DataplaneKind>
  readonly attachedPrograms: AttachedBpfProgramsFile
}

/** Probes all dataplanes and chooses one. @throws NavstarError `DATAPLANE_UNAVAILABLE` */
export async function selectDataplane(
  options: L4lbOptions,
  ctx: StateContext,
): Promise<StartupChoice> {
  const override = openStateFile(ctx, 'dataplane.json', v.picklist(DATAPLANE_ORDER))
  const probes = await probeDataplanes(options)
  const switched = override.take()
  const choice = options.migration
    ? chooseInFrontOfIpvs(probes)
    : chooseDataplane(probes, { configured: options.dataplane, switched })
  return { choice, probes, override, attachedPrograms: new AttachedBpfProgramsFile(ctx) }
}

/**
 * Chooses the dataplane for a host that has the IPVS services of dcos-net. IPVS rewrites every reply
 * that matches one of its connections, including recently closed ones. That breaks a connection which
 * eBPF has sent to the same backend from the same port, whereas conntrack repairs it for nftables.
 */
function chooseInFrontOfIpvs(probes: readonly HostSupport[]): DataplaneChoice {
  const choice = chooseDataplane(probes, { configured: 'auto', switched: 'nftables' })
  const { kind, isUsable, reason } = choice
  return { kind, isUsable, reason, selectionReason: 'the host has IPVS services of dcos-net' }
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
