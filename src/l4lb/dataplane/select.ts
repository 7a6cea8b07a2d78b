/**
 * Selects the dataplane at start-up. The inputs are the configuration, the dataplanes that this
 * kernel supports, and any choice that `navstar dataplane switch` saved in the state directory.
 */
import { mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { readStateFile, replaceFile } from '../../base/files.ts'
import type { L4lbOptions } from '../config.ts'
import type { DataplaneKind } from './dataplane.ts'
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
  /** The state file that keeps the result of `navstar dataplane switch` across restarts. */
  readonly override: OperatorSelectedDataplaneFile
}

/** Probes all dataplanes and chooses one. @throws NavstarError `DATAPLANE_UNAVAILABLE` */
export async function selectDataplane(
  options: L4lbOptions,
  stateDirectory: string,
): Promise<StartupDataplaneSelection> {
  const override = new OperatorSelectedDataplaneFile(stateDirectory)
  const probes = await probeDataplanes(options)
  const switched = await override.read()
  const choice = chooseDataplane(probes, { configured: options.dataplane, switched })
  return { choice, probes, override }
}

/**
 * The format of `plane.json`, which stores the operator's choice of dataplane. Other navstar
 * versions read this file, so the property name `plane` must not change.
 */
const overrideSchema = v.object({ plane: v.picklist(DATAPLANE_PREFERENCE_ORDER) })

/** Stores the dataplane that an operator switched this node to, as `{"plane": "nftables"}`. */
export class OperatorSelectedDataplaneFile {
  readonly #directory: string
  readonly #path: string
  /**
   * The error from the last call of `read` if `plane.json` was damaged, and otherwise undefined.
   */
  damage: unknown

  /** @param directory the directory of `plane.json`, which the first write creates if necessary */
  constructor(directory: string) {
    this.#directory = directory
    this.#path = join(directory, 'plane.json')
  }

  /** Returns the saved dataplane, or undefined if its file is missing, unreadable or invalid. */
  async read(): Promise<DataplaneKind | undefined> {
    const file = await readStateFile(this.#path, overrideSchema)
    this.damage = file.kind === 'invalid' ? file.error : undefined
    // A damaged file is ignored. That causes no outage; the operator only has to switch dataplanes
    // again.
    return file.kind === 'valid' ? file.value.plane : undefined
  }

  /**
   * Saves the dataplane to use after a restart, or deletes the saved choice if `kind` is undefined.
   *
   * @throws Error from the file system
   */
  async write(kind: DataplaneKind | undefined): Promise<void> {
    if (kind === undefined) return rm(this.#path, { force: true })
    await mkdir(this.#directory, { recursive: true, mode: 0o700 })
    await replaceFile(this.#path, JSON.stringify({ plane: kind }))
  }
}
