/**
 * The member's side of the admission protocol. It gives the cluster's credentials to the holder of a
 * valid join token, and tells a misconfigured node whether its cluster id or its key is wrong.
 */
import type { Socket } from 'node:net'
import { createServer } from 'node:tls'
import type { DaemonContext } from '../../base/context.ts'
import { errorMessageOf } from '../../base/errors.ts'
import { parseJson } from '../../base/schema.ts'
import type { GossipOptions } from '../config.ts'
import { formatKeyFile, type KeyFile, type KeyRing } from '../identity/keyring.ts'
import {
  type AdmissionRequest,
  type AdmissionVerdict,
  type Credentials,
  digestOfClusterId,
  REQUEST_PREFIX,
  readLine,
  requestSchema,
  TLS_OPTIONS,
} from './protocol.ts'
import { JoinTokenStore, stateOfToken } from './tokens.ts'

/** Refusals are logged at most once per this interval, so that a sender cannot flood the log. */
const REFUSAL_LOG_INTERVAL_MS = 10_000

/** Serves admission requests. The gossip transport limits their number and duration. */
export class AdmissionServer {
  /** The options to pass to a new node. */
  sharedOptions: () => Credentials['options'] = () => ({})
  readonly #ctx: Pick<DaemonContext, 'clock' | 'log'>
  readonly #options: GossipOptions
  readonly #keys: KeyRing | undefined
  #refusalLoggedMs = Number.NEGATIVE_INFINITY

  constructor(
    ctx: Pick<DaemonContext, 'clock' | 'log'>,
    options: GossipOptions,
    keys: KeyRing | undefined,
  ) {
    this.#ctx = ctx
    this.#options = options
    this.#keys = keys
  }

  /** Answers the request that begins with `start`, and closes the connection. It never rejects. */
  async serve(socket: Socket, start: Buffer): Promise<void> {
    const address = socket.remoteAddress
    const line = (await readLine(socket, start)) ?? ''
    const request = parseJson(requestSchema, line.slice(REQUEST_PREFIX.length))
    if (request === undefined) return void socket.destroy()
    const { token } = request
    try {
      // The token is checked against these keys, so a rotation in between gives away nothing newer.
      const keys = this.#keys?.file
      const { verdict, secret } = await this.#decide(request, keys?.keys[0].id)
      if (secret === undefined || keys === undefined) {
        socket.end(`${verdict}\n`).resume()
        if (token !== undefined) this.#logRefusal(address, verdict)
        return
      }
      await this.#sendCredentials(socket, secret, keys)
      this.#ctx.log.info('gave the cluster’s keys to a joining host', { address, token })
    } catch (error) {
      socket.destroy()
      this.#logRefusal(address, errorMessageOf(error))
    }
  }

  async #decide(
    { cluster, token: id, key = 0 }: AdmissionRequest,
    keyId: string | undefined,
  ): Promise<{
    readonly verdict: AdmissionVerdict
    readonly secret?: string | undefined
  }> {
    const { clusterId = '', stateDirectory } = this.#options
    if (cluster !== digestOfClusterId(clusterId)) return { verdict: 'other-cluster' }
    if (id === undefined)
      return { verdict: this.#keys?.current.number === key ? 'ok' : 'unknown-key' }
    const token = await new JoinTokenStore(stateDirectory).find(id)
    if (token?.clusterId !== clusterId) return { verdict: 'unknown-token' }
    const state = stateOfToken(token, this.#ctx.clock.wallMs(), keyId)
    if (state !== 'valid') return { verdict: state }
    return { verdict: 'ok', secret: token.secret }
  }

  async #sendCredentials(socket: Socket, secret: string, keys: KeyFile): Promise<void> {
    const credentials: Credentials = { keys: formatKeyFile(keys), options: this.sharedOptions() }
    const server = createServer({ ...TLS_OPTIONS, pskCallback: () => Buffer.from(secret, 'hex') })
    const channel = await new Promise<Socket>((resolve, reject) => {
      const fail = () => reject(new Error('the TLS handshake failed; the secret may be wrong'))
      server.once('secureConnection', resolve).once('tlsClientError', fail)
      socket.once('close', fail)
      socket.write('ok\n', (error) => (error ? fail() : server.emit('connection', socket)))
    })
    channel.on('error', () => undefined)
    channel.end(JSON.stringify({ ...credentials, seenAddress: socket.remoteAddress })).resume()
  }

  #logRefusal(address: string | undefined, cause: string): void {
    const { clock, log } = this.#ctx
    if (clock.nowMs() - this.#refusalLoggedMs < REFUSAL_LOG_INTERVAL_MS) return
    this.#refusalLoggedMs = clock.nowMs()
    log.warn('refused a joining host', { address, cause })
  }
}
