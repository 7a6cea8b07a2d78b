/**
 * Selects the dataplane at start-up. The inputs are the configuration, the dataplanes that this
 * kernel supports, and any choice that `navstar host dataplane switch` saved in the state directory.
 */
import { readFileSync, rmSync } from 'node:fs'
import { mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { readStateFile, replaceFile, replaceFileSync } from '../../base/files.ts'
import { isUdpConnectRedirected } from '../../kernel/listeners.ts'
import { findBpfMount } from '../../kernel/procfs.ts'
import { lastAddressOf } from '../../model/cidr.ts'
import type { L4lbOptions } from '../config.ts'
import type { DataplaneKind } from './dataplane.ts'
import { listBpfPinVersionDirectories } from './ebpf/retire.ts'
import {
  chooseDataplane,
  DATAPLANE_PREFERENCE_ORDER,
  type DataplaneChoice,
  type DataplaneHostSupport,
  probeDataplanes,
} from './open.ts'

/**
 * The dataplane (eBPF, nftables or IPVS) chosen at start-up, the usability of each alternative, and
 * the file in which an operator's choice is saved.
 */
export interface StartupDataplaneSelection {
  readonly choice: DataplaneChoice
  readonly probes: readonly DataplaneHostSupport[]
  /** The state file that keeps the result of `navstar host dataplane switch` across restarts. */
  readonly override: OperatorSelectedDataplaneFile
  readonly attachedPrograms: AttachedBpfProgramsFile
}

/** Probes all dataplanes and chooses one. @throws NavstarError `DATAPLANE_UNAVAILABLE` */
export async function selectDataplane(
  options: L4lbOptions,
  stateDirectory: string,
): Promise<StartupDataplaneSelection> {
  const override = new OperatorSelectedDataplaneFile(stateDirectory)
  const probes = await probeDataplanes(options)
  const switched = await override.read()
  const choice = options.migration
    ? chooseInFrontOfIpvs(probes)
    : chooseDataplane(probes, { configured: options.dataplane, switched })
  return { choice, probes, override, attachedPrograms: new AttachedBpfProgramsFile(stateDirectory) }
}

/**
 * Chooses the dataplane for a host that has the IPVS services of dcos-net. IPVS rewrites every reply
 * that matches one of its connections, including recently closed ones. That breaks a connection which
 * eBPF has sent to the same backend from the same port, whereas conntrack repairs it for nftables.
 */
function chooseInFrontOfIpvs(probes: readonly DataplaneHostSupport[]): DataplaneChoice {
  const choice = chooseDataplane(probes, { configured: 'auto', switched: 'nftables' })
  const { kind, isUsable, reason } = choice
  return { kind, isUsable, reason, selectionReason: 'the host has IPVS services of dcos-net' }
}

/**
 * The format of `dataplane.json`, which stores the operator's choice of dataplane. Other navstar
 * versions read this file, so the property name `plane` must not change.
 */
const overrideSchema = v.object({ dataplane: v.picklist(DATAPLANE_PREFERENCE_ORDER) })

/** Stores the dataplane that an operator switched this node to, as `{"plane": "nftables"}`. */
export class OperatorSelectedDataplaneFile {
  readonly #directory: string
  readonly #path: string
  /**
   * The error from the last call of `read` if `dataplane.json` was damaged, and otherwise undefined.
   */
  damage: unknown

  /** @param directory the directory of `dataplane.json`, which the first write creates if necessary */
  constructor(directory: string) {
    this.#directory = directory
    this.#path = join(directory, 'dataplane.json')
  }

  /** Returns the saved dataplane, or undefined if its file is missing, unreadable or invalid. */
  async read(): Promise<DataplaneKind | undefined> {
    const file = await readStateFile(this.#path, overrideSchema)
    this.damage = file.kind === 'invalid' ? file.error : undefined
    // A damaged file is ignored. That causes no outage; the operator only has to switch dataplanes
    // again.
    return file.kind === 'valid' ? file.value.dataplane : undefined
  }

  /**
   * Saves the dataplane to use after a restart, or deletes the saved choice if `kind` is undefined.
   *
   * @throws Error from the file system
   */
  async write(kind: DataplaneKind | undefined): Promise<void> {
    if (kind === undefined) return rm(this.#path, { force: true })
    await mkdir(this.#directory, { recursive: true, mode: 0o700 })
    await replaceFile(this.#path, JSON.stringify({ dataplane: kind }))
  }
}

/** The programs redirect this port even if the host has an nftables table. */
const DISCARD_PORT = 9

const attachedProgramsSchema = v.object({ boot: v.string() })

/**
 * Records that BPF programs balance connections during this boot. A daemon finds the programs by
 * their pins, and this file lets it tell hidden programs from absent ones.
 */
class AttachedBpfProgramsFile {
  readonly name = 'bpf-attached.json'
  readonly #path: string

  constructor(directory: string) {
    this.#path = join(directory, this.name)
  }

  /** Creates or deletes the file. @throws Error from the file system */
  write(areAttached: boolean): void {
    if (areAttached) replaceFileSync(this.#path, JSON.stringify({ boot: readBootId() }))
    else rmSync(this.#path, { force: true })
  }

  /**
   * Checks that this process can detach the BPF programs of an earlier daemon, if there are any.
   * They would otherwise take connections before the chosen dataplane, with outdated backends.
   *
   * @throws NavstarError `DATAPLANE_UNAVAILABLE`
   */
  async assertReachable(
    { choice, probes }: Pick<StartupDataplaneSelection, 'choice' | 'probes'>,
    { pinDirectory, ranges }: L4lbOptions,
  ): Promise<void> {
    if (choice.kind === 'ebpf') return
    const mount = await findBpfMount(pinDirectory)
    let obstacle = probes.find(({ kind, isUsable }) => kind === 'ebpf' && !isUsable)?.reason
    if (mount === undefined || !pinDirectory.startsWith(`${mount}/`))
      obstacle = `${pinDirectory} is not on a BPF file system`
    else if ((await listBpfPinVersionDirectories(pinDirectory)).length === 0) return
    if (obstacle === undefined) return
    const file = await readStateFile(this.#path, attachedProgramsSchema)
    const isRecorded = file.kind === 'valid' && file.value.boot === readBootId()
    if (!isRecorded && !(await areOwnSocketsTranslated(ranges))) return
    throw new NavstarError('DATAPLANE_UNAVAILABLE', {
      attempt: `replace dataplane ebpf with ${choice.kind}`,
      cause: `the BPF programs of an earlier daemon would keep serving outdated backends: ${obstacle}`,
      hint: `Start the daemon with its earlier mounts and privileges, for example with nsenter --net instead of ip netns exec. If the programs are gone, delete ${this.#path}.`,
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

/** **Source:** random(4) */
function readBootId(): string {
  return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
}
