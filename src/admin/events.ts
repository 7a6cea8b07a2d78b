/** Server-sent events: the answers of resources, whenever they change. **Source:** HTML Standard §9.2 */
import type { ServerResponse } from 'node:http'
import type { Clock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import type { Log } from '../base/log.ts'
import { findRoute, Reply, type Resources } from './resource.ts'
import { Watches } from './watches.ts'

/** Where the streams are opened. */
export const EVENTS_PATH = '/v1/navstar/events'

/** Well below the limit of connections, so that scrapes and commands find room. */
const MAX_READERS = 256
const MAX_PATHS_PER_READER = 8
const ALIVE_MS = 5_000
/** A reader that has not taken an event after this long is disconnected. */
const STALLED_MS = 60_000

/** The open streams of events. */
export class Events {
  readonly #readers = new Set<Reader>()
  readonly #watches: Watches
  readonly #clock: Clock
  #cancelAlive: (() => void) | undefined

  constructor(resources: Resources, world: { readonly clock: Clock; readonly log: Log }) {
    this.#clock = world.clock
    this.#watches = new Watches((path) => readJson(resources, path), world, threadCpuMs)
  }

  /** Streams these paths until the connection closes. @throws NavstarError `ADMIN_REQUEST_INVALID`, `ADMIN_BUSY` */
  serve(paths: readonly string[], response: ServerResponse): void {
    const attempt = 'open a stream of events'
    if (paths.length > MAX_PATHS_PER_READER) {
      const cause = `it takes at most ${MAX_PATHS_PER_READER} paths`
      throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause })
    }
    if (this.#readers.size >= MAX_READERS || !this.#watches.hasRoomFor(paths))
      throw new NavstarError('ADMIN_BUSY', { attempt })
    // Not the response's `close`: a pipelined one never gets that.
    const { socket } = response.req
    if (socket.destroyed) return
    response.writeHead(200, { 'content-type': 'text/event-stream', 'x-accel-buffering': 'no' })
    const reader = new Reader(response, this.#clock)
    this.#readers.add(reader)
    reader.send(ALIVE, this.#aliveEvent())
    const endings = paths.map((path) => this.#watches.watch(path, reader.send.bind(reader)))
    if (this.#readers.size === 1) this.#planAlive()
    socket.once('close', () => {
      for (const end of endings) end()
      this.#readers.delete(reader)
      if (this.#readers.size === 0) this.#cancelAlive?.()
    })
  }

  #planAlive(): void {
    this.#cancelAlive = this.#clock.after(ALIVE_MS, () => {
      this.#planAlive()
      const event = this.#aliveEvent()
      for (const reader of this.#readers) reader.send(ALIVE, event)
    })
  }

  #aliveEvent(): Buffer {
    return Buffer.from(`event: alive\ndata: {"nowMs":${this.#clock.wallMs()}}\n\n`)
  }
}

const ALIVE = 'alive'

/** One stream. While its connection is full, only the newest event of each path waits. */
class Reader {
  readonly #waiting = new Map<string, Buffer>()
  readonly #response: ServerResponse
  readonly #clock: Clock
  #fullSinceMs: number | undefined

  constructor(response: ServerResponse, clock: Clock) {
    this.#response = response
    this.#clock = clock
    response.on('drain', () => this.#flush())
  }

  send(path: string, event: Buffer): void {
    this.#waiting.set(path, event)
    if (this.#fullSinceMs === undefined) this.#flush()
    else if (this.#clock.nowMs() - this.#fullSinceMs > STALLED_MS)
      this.#response.req.socket.destroy()
  }

  #flush(): void {
    this.#fullSinceMs = undefined
    for (const [path, event] of this.#waiting) {
      this.#waiting.delete(path)
      // Without the cork Node writes in its next tick, where the time is charged to no path.
      this.#response.socket?.cork()
      const hasRoom = this.#response.write(event)
      this.#response.socket?.uncork()
      if (hasRoom) continue
      this.#fullSinceMs = this.#clock.nowMs()
      return
    }
  }
}

async function readJson(resources: Resources, path: string): Promise<unknown> {
  const { get, query, pathname } = findRoute(resources, path)
  const attempt = `watch ${pathname}`
  if (get === undefined) throw new NavstarError('ADMIN_NOT_FOUND', { attempt })
  const answer = await get(query, undefined)
  if (!(answer instanceof Reply)) return answer
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt, cause: 'it cannot be watched' })
}

function threadCpuMs(): number {
  const { user, system } = process.threadCpuUsage()
  return (user + system) / 1000
}
