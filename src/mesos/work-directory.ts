/** Hears from the kernel when the agent writes to its work directory, so that it need not be polled often. */
import { join } from 'node:path'
import { messageOf } from '../base/error.ts'
import type { Closeable } from '../base/scope.ts'
import { WatchedFolders } from '../base/watched-folders.ts'
import { type AgentContents, visitAgentFolders } from './agent-folders.ts'
import { textOf } from './content.ts'
import type { CallAgent } from './http.ts'
import type { MesosParts } from './mesos.ts'
import { objectsAt, textAt } from './state/json-fields.ts'
import { bodyOf } from './state/state.ts'

/** After a failure, e.g. because the agent does not tell its flags. */
const RETRY_MS = 60_000

/** Watches the folders of {@link visitAgentFolders}. Whatever fails only makes it incomplete. */
export class WorkDirectoryWatch implements Closeable {
  readonly #call: CallAgent
  readonly #parts: Pick<MesosParts, 'options' | 'clock' | 'log'>
  readonly #folders: WatchedFolders
  #directory: string | undefined
  /** What the folders were visited for; undefined: something was written since. */
  #followed: AgentContents | undefined
  #isComplete = false
  #retryMs: number | undefined

  /** @param onWrite is called when the agent may have news */
  constructor(
    call: CallAgent,
    onWrite: () => void,
    parts: Pick<MesosParts, 'options' | 'clock' | 'log'>,
  ) {
    this.#call = call
    this.#parts = parts
    this.#folders = new WatchedFolders(() => {
      this.#followed = undefined
      onWrite()
    })
  }

  /** Whether every change of the agent's tasks is heard. */
  get isComplete(): boolean {
    return this.#isComplete
  }

  /**
   * Follows what the agent runs now; the same object as before costs nothing.
   *
   * @param contents undefined: not known
   * @throws the signal's reason
   */
  async follow(contents: AgentContents | undefined, signal: AbortSignal): Promise<void> {
    const { options, clock, log } = this.#parts
    const { workDirectory } = options
    if (contents === undefined || workDirectory === undefined) return this.close()
    if (contents === this.#followed || clock.nowMs() < (this.#retryMs ?? 0)) return
    this.#followed = contents
    try {
      this.#directory ??= workDirectory === 'auto' ? await this.#askAgent(signal) : workDirectory
      this.#isComplete = await this.#visit(this.#directory, contents)
      this.#retryMs = undefined
    } catch (error) {
      signal.throwIfAborted()
      const fields = { cause: messageOf(error), hint: 'set mesos-work-directory' }
      if (this.#retryMs === undefined) log.info('the agent’s work directory is not watched', fields)
      this.close()
      this.#retryMs = clock.nowMs() + RETRY_MS
    }
  }

  /** Ends all watches. The next {@link follow} starts anew. */
  close(): void {
    this.#folders.close()
    this.#directory = undefined
    this.#followed = undefined
    this.#isComplete = false
  }

  async #visit(directory: string, contents: AgentContents): Promise<boolean> {
    const visited = new Set<string>()
    const isComplete = await visitAgentFolders(contents, (below) => {
      const path = join(directory, below)
      visited.add(path)
      return this.#folders.list(path)
    })
    this.#folders.keepOnly(visited)
    return isComplete
  }

  /** **Source:** Apache Mesos `include/mesos/v1/agent/agent.proto` (Response.GetFlags) */
  async #askAgent(signal: AbortSignal): Promise<string> {
    const answer = await this.#call('GET_FLAGS', { signal })
    const text = await textOf(answer, this.#parts.options.maxStateBytes)
    const flags = objectsAt(bodyOf(text, 'GET_FLAGS', 'get_flags'), ['flags'])
    const flag = flags.find((each) => textAt(each, ['name']) === 'work_dir')
    const directory = flag && textAt(flag, ['value'])
    if (directory?.startsWith('/')) return directory
    throw new Error('the agent’s flags have no absolute work_dir')
  }
}
