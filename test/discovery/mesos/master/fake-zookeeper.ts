import { NavstarError } from '../../../../src/base/errors.ts'
import type { OpenReader, ZnodeReader } from '../../../../src/discovery/mesos/master/zookeeper.ts'

/** One session with one server. */
interface FakeSession extends ZnodeReader {
  readonly host: string
  /** Fires the session's watch, at most once after each read. */
  fire(): void
  end(): void
}

/** An in-memory ensemble with a single path, controlled by the test. */
export class FakeZooKeeper {
  /** The znodes' data by name. Undefined means that the path does not exist. */
  nodes: Map<string, Buffer> | undefined
  /** The host names of unreachable servers. */
  readonly down: Set<string> = new Set<string>()
  /** Called before a node is read. */
  beforeRead: (name: string) => void = () => undefined
  readonly #sessions = new Set<FakeSession>()
  /** Servers in the order in which sessions were attempted. */
  readonly attempts: string[] = []
  readings = 0

  readonly open: OpenReader = async ({ server: { host } }, onChange) => {
    this.attempts.push(host)
    if (this.down.has(host)) throw gone(host)
    const ended = new AbortController()
    const { signal } = ended
    let isWatching = false
    const session: FakeSession = {
      host,
      signal,
      end: () => ended.abort(gone(host)),
      children: async () => {
        signal.throwIfAborted()
        isWatching = true
        this.readings++
        return this.nodes && ['log_replicas', ...this.nodes.keys()]
      },
      content: async (path) => {
        signal.throwIfAborted()
        const name = path.slice(path.lastIndexOf('/') + 1)
        this.beforeRead(name)
        return this.nodes?.get(name)
      },
      fire: () => {
        if (!isWatching) return
        isWatching = false
        onChange()
      },
      close: () => {
        this.#sessions.delete(session)
        session.end()
      },
    }
    this.#sessions.add(session)
    return session
  }

  get openSessions(): readonly FakeSession[] {
    return [...this.#sessions]
  }

  /** Creates a master's znode with its MasterInfo as JSON. */
  announce(sequence: number, ip: string): void {
    this.set(sequence, JSON.stringify({ address: { ip, port: 5050 } }))
  }

  set(sequence: number, content: string): void {
    this.nodes ??= new Map()
    this.nodes.set(nameOf(sequence), Buffer.from(content))
    this.#fire()
  }

  remove(sequence: number): void {
    this.nodes?.delete(nameOf(sequence))
    this.#fire()
  }

  /** Stops a server and ends its sessions. */
  stop(host: string): void {
    this.down.add(host)
    for (const session of this.#sessions) if (session.host === host) session.end()
  }

  #fire(): void {
    for (const session of this.#sessions) session.fire()
  }
}

function gone(host: string): NavstarError {
  return new NavstarError('ZOOKEEPER_UNREACHABLE', { attempt: `reach ${host}` })
}

function nameOf(sequence: number): string {
  return `json.info_${String(sequence).padStart(10, '0')}`
}
