/**
 * The JSON files in the state directory. Each is declared once here, and `openStateFile` reads and
 * writes it in an envelope: `{"schema": 2, "boot": "…", "value": …}`. The files are separate, so that
 * damage stays local (ADR 45).
 */
import { hash } from 'node:crypto'
import { globSync, readFileSync, rmSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as v from 'valibot'
import { NavstarError } from './errors.ts'
import { replaceFile, replaceFileSync, tryReadTextSync } from './files.ts'
import { parseJson } from './schema.ts'
import type { StateWriter } from './state-dir.ts'

export interface StateFileSpec {
  /** What happens if the file is lost, for the manual. */
  readonly ifLost: string
  /** The content is void after a reboot. */
  readonly isOfBoot?: true
  /** The file is in the subdirectory that is named after the node id. */
  readonly isOfNode?: true
  /** The file describes the host and not its membership, so `navstar leave` keeps it. */
  readonly isOfHost?: true
  /** The least time between two writes by {@link StateFile.saveSoon}. */
  readonly minIntervalMs?: number
  /** {@link StateFile.saveSync} waits for the disk, and leaves no outdated file behind if it fails. */
  readonly isDurable?: true
}

const TASKS = {
  ifLost: 'The tasks are read from their source again. While it is down, the host deletes nothing.',
  isOfBoot: true,
} as const

const NAMES = {
  ifLost:
    'The age of this node’s names is recovered from the journal and the peers. Without a cluster, a contested name goes to the label that sorts first.',
  minIntervalMs: 1000,
} as const

const DEFINITIONS = {
  'address-claims.json': {
    ifLost: 'The addresses of named VIPs are recovered from the journal and the peers.',
    minIntervalMs: 1000,
  },
  'bpf-attached.json': {
    ifLost:
      'Nothing, if the daemon runs in the cgroup of the BPF programs. Otherwise a start without access to the BPF file system is not refused, although the old programs keep serving.',
    isOfBoot: true,
  },
  'counters.json': { ifLost: 'The counters of gossip are derived from the clock.' },
  'disconnected-containers.json': {
    ifLost:
      'The containers that `navstar leave` or a removal disconnected need `docker network connect`.',
    isOfHost: true,
  },
  'docker-tasks.json': TASKS,
  'drains.json': { ifLost: 'Nothing on this host is drained. Repeat `navstar nodes drain NODE`.' },
  'last-good-config.json': { ifLost: 'An invalid configuration keeps the daemon from starting.' },
  'members.json': { ifLost: 'The node rejoins through its journal, a seed or a peer’s request.' },
  'mesos-tasks.json': TASKS,
  'migration.json': {
    ifLost: 'The phase of a migration from dcos-net is recovered from the host.',
    isOfHost: true,
  },
  'networks.json': { ifLost: 'The networks are read from the store.', isOfNode: true },
  'node-ip.json': { ifLost: 'The overlay and the VIPs of local tasks wait for a default route.' },
  'nomad-tasks.json': TASKS,
  'overlay-claims.json': {
    ifLost: 'The subnets are recovered from the store, the bridges and the VXLAN device.',
    isOfNode: true,
    isDurable: true,
  },
  'published-ports.json': {
    ifLost:
      'The age of the claims on published ports is recovered from the other entry hosts. Without one, a contested port goes to the service that sorts first.',
    minIntervalMs: 1000,
  },
  'scheduler-hosts.json': {
    ifLost: 'This node publishes no `FRAMEWORK.mesos` until the scheduler’s host name resolves.',
  },
  'services-hosts.json': {
    ifLost: 'The host names of the services file have no backends until they resolve.',
  },
  'store.json': { ifLost: 'The store’s location is learned from the peers.', isOfNode: true },
  'subnet-owners.json': {
    ifLost: 'The owners of contested subnets are read from the store.',
    isOfNode: true,
  },
  'task-names.json': NAMES,
  'vip-names.json': NAMES,
  'vip-owners.json': {
    ifLost:
      'Nothing while `navstar-dns` runs; its records show the name that last used each VIP address.',
    minIntervalMs: 1000,
  },
  'wireguard.json': {
    ifLost:
      'The node learns from its peers that the cluster is encrypted, and publishes a new key.',
    isOfNode: true,
    isDurable: true,
  },
} as const

export type StateFileName = keyof typeof DEFINITIONS

export const STATE_FILES: Readonly<Record<StateFileName, StateFileSpec>> = DEFINITIONS

/** Changes only with a format that the previous release cannot read. New fields do not change it. */
const SCHEMA = 2

const envelopeSchema = v.object({
  schema: v.literal(SCHEMA),
  boot: v.optional(v.string()),
  value: v.unknown(),
})

export interface StateContext {
  readonly stateDirectory: string
  /** Absent in a command that only reads the daemon's files. Saving then does nothing. */
  readonly state?: StateWriter | undefined
}

/** Reads a state file. A damaged one is reported and counts as missing; this never throws. */
export function openStateFile<T>(
  ctx: StateContext,
  name: StateFileName,
  schema: v.GenericSchema<unknown, T>,
): StateFile<T> {
  return new StateFile(ctx, name, schema)
}

/** A failed write is reported as a problem, and retried until it succeeds or is superseded. */
export class StateFile<T> {
  readonly path: string
  /** `expired` means that the file is of an earlier boot. */
  readonly status: 'valid' | 'missing' | 'damaged' | 'expired'
  readonly #name: StateFileName
  readonly #writer: StateWriter | undefined
  #saved: T | undefined
  /** The hash of the file's text, so that an unchanged value is not written again. */
  #digest: string | undefined

  constructor(ctx: StateContext, name: StateFileName, schema: v.GenericSchema<unknown, T>) {
    this.path = join(ctx.stateDirectory, name)
    this.#name = name
    this.#writer = ctx.state
    try {
      this.status = this.#load(schema)
    } catch (error) {
      this.status = (error as NodeJS.ErrnoException).code === 'ENOENT' ? 'missing' : 'damaged'
      if (this.status === 'damaged') ctx.state?.reportLoss(name, error)
    }
  }

  /** Returns what the previous run saved. It does so once, so that a large value can be collected. */
  take(): T | undefined {
    const saved = this.#saved
    this.#saved = undefined
    return saved
  }

  /** Saves a JSON value, or deletes the file for undefined. Returns false if the first attempt fails. */
  async save(value: unknown): Promise<boolean> {
    return (await this.#writer?.write(this.#name, () => this.#write(value))) ?? false
  }

  /** Saves the result of `read` in the background, and at the latest at shutdown. */
  saveSoon(read: () => unknown): void {
    const { minIntervalMs = 0 } = STATE_FILES[this.#name]
    this.#writer?.writeSoon(this.#name, () => this.#write(read()), minIntervalMs)
  }

  /** A blocking {@link save}. `onSaved` is called on success, also that of a later retry. */
  saveSync(value: unknown, onSaved?: () => void): void {
    const { isDurable } = STATE_FILES[this.#name]
    this.#writer?.writeSync(this.#name, () => {
      try {
        if (value === undefined) rmSync(this.path, { force: true })
        else replaceFileSync(this.path, encodeState(this.#name, value), isDurable)
      } catch (error) {
        if (isDurable) rmSync(this.path, { force: true })
        throw error
      }
      onSaved?.()
    })
  }

  #load(schema: v.GenericSchema<unknown, T>): 'valid' | 'expired' {
    const text = readFileSync(this.path, 'utf8')
    const envelope = parseJson(envelopeSchema, text)
    if (envelope && STATE_FILES[this.#name].isOfBoot && envelope.boot !== readBootId())
      return 'expired'
    const result = envelope && v.safeParse(schema, envelope.value)
    // The parser's message is left out, because it may quote a secret.
    if (!result?.success) throw new Error('it is malformed')
    this.#saved = result.output
    this.#digest = hash('sha256', text)
    return 'valid'
  }

  async #write(value: unknown): Promise<void> {
    const text = value === undefined ? '' : encodeState(this.#name, value)
    const digest = hash('sha256', text)
    if (digest === this.#digest) return
    await (text === '' ? rm(this.path, { force: true }) : replaceFile(this.path, text))
    this.#digest = digest
  }
}

/** Returns the text of a state file with this value. */
export function encodeState(name: StateFileName, value: unknown): string {
  const boot = STATE_FILES[name].isOfBoot && readBootId()
  return JSON.stringify({ schema: SCHEMA, boot, value })
}

/** Another schema, or the `counters.json` of the unpublished versions 0.1.0 and 0.2.0. */
const unsupportedSchema = v.union([
  v.object({ schema: v.pipe(v.number(), v.notValue(SCHEMA)) }),
  v.object({ format: v.literal(1), incarnation: v.number() }),
])

/**
 * Refuses the state directory of a version whose files this one would take for damaged and overwrite.
 *
 * @throws NavstarError `STATE_UNSUPPORTED`
 */
export function assertStateSupported(directory: string): void {
  const patterns = Object.entries(STATE_FILES).map(([name, { isOfNode }]) =>
    isOfNode ? `*/${name}` : name,
  )
  for (const name of globSync(patterns, { cwd: directory })) {
    const path = join(directory, name)
    if (parseJson(unsupportedSchema, tryReadTextSync(path)) === undefined) continue
    throw new NavstarError('STATE_UNSUPPORTED', {
      attempt: `read ${path}`,
      cause: 'another version of navstar wrote it',
      hint: `Keep the version that ran before. Or run \`systemctl stop navstar && mv ${directory} ${directory}.$(date +%s)\`, and install or start this version again; the host then joins as a new node.`,
    })
  }
}

let bootId: string | undefined

/** **Source:** random(4) */
export function readBootId(): string {
  bootId ??= readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
  return bootId
}
