/** The members that a node knew, to find the cluster again when all seeds are gone. */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { type Clock, untilTick } from '../../base/clock.ts'
import { messageOf } from '../../base/error.ts'
import { replaceFile } from '../../base/replace-file.ts'
import type { Scope } from '../../base/scope.ts'
import type { Engine } from '../engine/engine.ts'
import type { Announcement } from '../engine/statements.ts'
import { decodeMessages, encodeMessages } from '../wire/codec.ts'
import type { StateParts } from './state-directory.ts'

const FILE = 'members.json'
/** So many are kept. */
const MAX_MEMBERS = 50
const KEEP_MS = 10_000

interface FollowParts {
  readonly clock: Clock
  readonly scope: Scope
}

/** Keeps the announcements of members in a file. */
export class MemberCache {
  readonly #path: string | undefined
  readonly #clusterId: string | undefined
  readonly #parts: StateParts
  #written = ''

  /** @param clusterId undefined: nothing is kept */
  constructor(directory: string, clusterId: string | undefined, parts: StateParts) {
    this.#path = clusterId === undefined ? undefined : join(directory, FILE)
    this.#clusterId = clusterId
    this.#parts = parts
  }

  /** What was kept for this cluster; nothing when the file is broken. */
  async read(): Promise<readonly Announcement[]> {
    const path = this.#path
    if (path === undefined) return []
    try {
      const text = await readFile(path, 'utf8')
      const { clusterId, members } = JSON.parse(text) as { clusterId: unknown; members: unknown }
      if (clusterId !== this.#clusterId || typeof members !== 'string') return []
      const { messages } = decodeMessages(Buffer.from(members, 'base64'))
      return messages.filter((message) => message.kind === 'announcement').slice(0, MAX_MEMBERS)
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#parts.log.warn('ignores a broken file of members', {
          path,
          cause: messageOf(error),
        })
      return []
    }
  }

  /** Keeps the members that an engine knows until the scope ends. */
  follow(engine: Pick<Engine, 'announcements'>, { clock, scope }: FollowParts): void {
    scope.run(async (signal) => {
      while (!signal.aborted) {
        await untilTick(clock, KEEP_MS, signal)
        await this.write(engine.announcements())
      }
    })
    scope.defer(() => this.write(engine.announcements()))
  }

  /** Keeps these, if they are others than before; a node that sees nobody keeps whom it knew. */
  async write(announcements: readonly Announcement[]): Promise<void> {
    const path = this.#path
    if (path === undefined || announcements.length === 0) return
    const bytes = encodeMessages(announcements.slice(0, MAX_MEMBERS))
    const members = Buffer.from(bytes).toString('base64')
    if (members === this.#written) return
    this.#written = members
    const content = JSON.stringify({ format: 1, clusterId: this.#clusterId, members })
    await this.#parts.state.write(FILE, () => replaceFile(path, content))
  }
}
