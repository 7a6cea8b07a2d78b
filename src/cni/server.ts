/**
 * The Unix socket server for `navstar-cni`. Each connection carries one request and one response,
 * each a line of JSON.
 *
 * While the daemon is down, the plugin stores DEL requests as files. These deferred DELs are queued
 * ahead of every new request, so that an old DEL cannot release the address of a container that has
 * been attached again.
 */

import { readdir, readFile, rm } from 'node:fs/promises'
import { createServer, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import type { DaemonContext } from '../base/context.ts'
import { NavstarError, toNavstarError } from '../base/errors.ts'
import { listenPrivate } from '../base/net.ts'
import type { Closeable } from '../base/scope.ts'
import { SerialQueue } from '../base/state-dir.ts'
import type { ContainerIpam } from '../model/attachment.ts'
import { type CniOutput, executeCni } from './commands.ts'
import { type CniMetrics, cniMetrics } from './metrics.ts'
import { type CniRequest, findCniVersion, parseCniRequest } from './request.ts'
import { toCniError } from './result.ts'

/**
 * Handles requests from the `navstar-cni` plugin. Requests for the same container interface run one
 * at a time.
 */
export class CniServer {
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #addresses: ContainerIpam
  readonly #metrics: CniMetrics
  readonly #queue: DelQueue
  /**
   * Maps the name of each host-side veth interface to the latest CNI request that is running for
   * it. The next request for that interface waits for this promise, so a DEL cannot overtake an
   * ADD.
   */
  readonly #latestByInterface = new Map<string, Promise<CniOutput>>()

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log' | 'registry'>,
    queueDirectory: string,
    addresses: ContainerIpam,
  ) {
    this.#ctx = ctx
    this.#addresses = addresses
    this.#metrics = cniMetrics(ctx.registry)
    this.#queue = new DelQueue(queueDirectory, (line) => this.#executeDeferredDel(line))
  }

  /**
   * Executes the CNI DEL requests that were queued on disk while the daemon was down, and waits for
   * them to finish.
   */
  async processDeferredDels(): Promise<void> {
    await this.#startDeferredDels()
    await this.#queue.settled()
  }

  /** Handles one request line and returns the response line. Errors become error responses. */
  async handleLine(line: string): Promise<string> {
    await this.#startDeferredDels()
    return JSON.stringify(await this.#handle(line))
  }

  async #handle(line: string): Promise<object> {
    const { clock, log } = this.#ctx
    const startedMs = clock.nowMs()
    let request: CniRequest | undefined
    try {
      request = parseCniRequest(line)
      const done = await this.#executeInOrder(request)
      const { command } = request
      this.#metrics.calls.inc({ verb: command, outcome: 'done' })
      this.#metrics.seconds.observe({ verb: command }, (clock.nowMs() - startedMs) / 1000)
      return { kind: 'done', ...done }
    } catch (thrown) {
      const command = request?.command ?? 'unknown'
      const error = toNavstarError(thrown, `handle ${command}`)
      this.#metrics.calls.inc({ verb: command, outcome: error.code })
      log.warn('CNI command failed', { verb: command, error })
      const cniVersion = findCniVersion(request?.configuration ?? '')
      return { kind: 'failed', error: toCniError(error, command, cniVersion) }
    }
  }

  async #executeInOrder(request: CniRequest): Promise<CniOutput> {
    const addresses = this.#addresses
    const { hostInterface } = request
    if (hostInterface === undefined) return executeCni(request, addresses)
    const next = () => executeCni(request, addresses)
    const pending = (this.#latestByInterface.get(hostInterface) ?? Promise.resolve()).then(
      next,
      next,
    )
    this.#latestByInterface.set(hostInterface, pending)
    try {
      return await pending
    } finally {
      if (this.#latestByInterface.get(hostInterface) === pending)
        this.#latestByInterface.delete(hostInterface)
    }
  }

  async #startDeferredDels(): Promise<void> {
    try {
      await this.#queue.begin()
    } catch (error) {
      this.#ctx.log.warn('failed to read deferred CNI DELs', { error })
    }
  }

  /**
   * Executes a CNI DEL request that was queued on disk. Returns false if it must be retried. An
   * invalid request is discarded and counts as finished.
   */
  async #executeDeferredDel(line: string): Promise<boolean> {
    const { log } = this.#ctx
    try {
      await this.#executeInOrder(parseCniRequest(line))
      log.info('processed deferred CNI DEL')
      return true
    } catch (thrown) {
      const error = toNavstarError(thrown, 'process a deferred CNI DEL')
      log.warn('deferred CNI DEL failed', { error, line })
      return error.code.startsWith('CNI_')
    }
  }
}

/** The maximum number of open connections to the CNI socket. It is also the listen backlog. */
const CONNECTION_LIMIT = 1024
/**
 * A client that sends nothing for this long before completing its CNI request is disconnected. The
 * time that the daemon takes to respond is not limited.
 */
const IDLE_TIMEOUT_MS = 10_000

/**
 * The maximum length of a request line, in characters. The largest real CNI configurations have a
 * few thousand.
 */
const MAX_LINE_LENGTH = 4 << 20

/**
 * Listens on a Unix socket that only root can open, replacing the stale socket of a dead daemon.
 *
 * @param handleLine returns the response line for a request line, and must not reject
 * @throws NavstarError CNI_BIND_FAILED, for example if another daemon is listening on the socket
 */
export async function serveCni(
  path: string,
  handleLine: (line: string) => Promise<string>,
): Promise<Closeable> {
  const sockets = new Set<Socket>()
  const server = createServer((socket) => {
    sockets.add(socket)
    socket.on('error', () => socket.destroy()) // The runtime may have been killed.
    socket.once('close', () => sockets.delete(socket))
    serveConnection(socket, handleLine)
  })
  server.maxConnections = CONNECTION_LIMIT
  try {
    await listenPrivate(server, { path, backlog: CONNECTION_LIMIT })
  } catch (cause) {
    throw new NavstarError('CNI_BIND_FAILED', { attempt: `listen on ${path}`, cause })
  }
  return { close: () => close(server, sockets) }
}

function serveConnection(socket: Socket, handleLine: (line: string) => Promise<string>): void {
  let line = ''
  socket.setEncoding('utf8')
  socket.setTimeout(IDLE_TIMEOUT_MS, () => socket.destroy())
  socket.on('data', (chunk: string) => {
    line += chunk
    const end = line.indexOf('\n')
    if (line.length > MAX_LINE_LENGTH) socket.destroy()
    if (end < 0 || socket.destroyed) return
    socket.removeAllListeners('data').setTimeout(0).resume()
    void handleLine(line.slice(0, end)).then((text) => socket.end(`${text}\n`))
  })
}

/** Stops listening and waits for requests in progress to finish. */
function close(server: Server, sockets: ReadonlySet<Socket>): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>()
  server.close(() => resolve())
  for (const socket of sockets) socket.resume()
  return promise
}

/**
 * Executes a CNI DEL request that was saved in a file while the daemon was down. Resolves to true
 * if that file can be deleted.
 *
 * The handler must enqueue the request before its first `await`, so that the request runs ahead of
 * newer CNI requests.
 */
export type DelHandler = (line: string) => Promise<boolean>

/** The DEL requests that `navstar-cni` stored as files while the daemon was down. */
export class DelQueue {
  readonly #directory: string
  readonly #execute: DelHandler
  /**
   * Serializes access to the files of queued CNI DEL requests, so that a completed request is never
   * read and executed again.
   */
  readonly #files = new SerialQueue()
  readonly #inProgress = new Map<string, Promise<void>>()

  constructor(directory: string, execute: DelHandler) {
    this.#directory = directory
    this.#execute = execute
  }

  /**
   * Starts executing all CNI DEL requests that are queued on disk. The promise resolves once they
   * have started, not when they finish.
   */
  begin(): Promise<void> {
    return this.#files.run(async () => {
      for (const name of await this.#names()) {
        const path = join(this.#directory, name)
        if (this.#inProgress.has(path)) continue
        const line = await readFile(path, 'utf8')
        this.#inProgress.set(path, this.#finish(path, this.#execute(line)))
      }
    })
  }

  async settled(): Promise<void> {
    await Promise.all(this.#inProgress.values())
  }

  async #finish(path: string, execution: Promise<boolean>): Promise<void> {
    const isDone = await execution
    await this.#files.run(async () => {
      if (isDone) await rm(path, { force: true })
      this.#inProgress.delete(path)
    })
  }

  async #names(): Promise<readonly string[]> {
    try {
      return (await readdir(this.#directory)).filter((name) => name.endsWith('.json'))
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return []
      throw error
    }
  }
}
