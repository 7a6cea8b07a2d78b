import type { Agent } from 'node:http'
import type { Socket } from 'node:net'
import { networkInterfaces } from 'node:os'
import { checkServerIdentity, connect as connectTls } from 'node:tls'
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { sendRequest } from '../../base/http.ts'
import { http, probeTcpPort } from '../../base/net.ts'
import { connectTrusted, UntrustedListenerError } from '../../kernel/listeners.ts'
import { isHostDependentAddress } from '../../model/cidr.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { NOMAD_PORT, type NomadOptions } from '../config.ts'

const CONNECT_MS = 2000
const TIMEOUT_MS = 10_000
const MAX_RESPONSE_BYTES = 256 * 1024 * 1024
/** Nomad's certificates name the agent's role and region, and often no address. */
const AGENT_CERTIFICATE_NAME = /(^|, )DNS:(client|server)\.[\w.-]+\.nomad(,|$)/
const UNTRUSTED_HINT =
  'If the Nomad client runs as that user, set nomad-user. Otherwise stop that process.'

interface NomadResponse {
  readonly status: number
  readonly text: string
  /** The value of `X-Nomad-Index`, with which the next blocking query waits for a change. */
  readonly index: string
}

interface RequestOptions {
  readonly signal: AbortSignal
  /** The time for which Nomad may hold a blocking query before it responds. */
  readonly waitMs?: number
  readonly isAnonymous?: boolean
}

const selfSchema = v.object({
  stats: v.object({ client: v.object({ node_id: v.string() }) }),
  config: v.object({
    Client: v.nullish(
      v.object({ CNIPath: v.nullish(v.string()), CNIConfigDir: v.nullish(v.string()) }),
    ),
  }),
})

/** The node id and the CNI directories of a Nomad client. */
type NomadClientFacts = v.InferOutput<typeof selfSchema>

/** Sends requests to one Nomad agent over keep-alive connections. */
export class NomadApi {
  readonly url: string
  readonly #options: NomadOptions
  readonly #agent: Agent = new http.Agent({ keepAlive: true })

  constructor(url: string, options: NomadOptions) {
    this.url = url
    this.#options = options
    this.#agent.createConnection = (_, done) => {
      this.#connect().then(
        (socket) => done?.(null, socket),
        (error: Error) => done?.(error, undefined as never),
      )
      return undefined
    }
  }

  /**
   * Returns undefined if the server is not a Nomad client: it is only a Nomad server, or another
   * program. That is determined without the token.
   *
   * @throws NavstarError as {@link read} does
   */
  async identify(signal: AbortSignal): Promise<NomadClientFacts | undefined> {
    const path = '/v1/agent/health?type=client'
    const { status, text } = await this.#get(path, { signal, isAnonymous: true }).catch((error) => {
      const isOtherProtocol = String(error.cause?.code).startsWith('HPE_')
      if (!isOtherProtocol) throw error
      return { status: 0, text: '' }
    })
    if (status === 400 && text.includes('HTTPS')) {
      const hint = 'Nomad uses TLS. Set nomad-ca, or set nomad to none.'
      throw this.#error('NOMAD_UNREACHABLE', path, text.trim(), hint)
    }
    if (!text.includes('"client"') || text.includes('client not enabled')) return undefined
    return (await this.read('/v1/agent/self', selfSchema, { signal })).value
  }

  /**
   * Reads and parses a resource. Its value is undefined if it does not exist.
   *
   * @throws NavstarError `NOMAD_FORBIDDEN`, `NOMAD_UNREACHABLE`
   */
  async read<Schema extends v.GenericSchema>(
    path: string,
    schema: Schema,
    options: RequestOptions,
  ): Promise<{ readonly value: v.InferOutput<Schema> | undefined; readonly index: string }> {
    const { status, text, index } = await this.#get(path, options)
    if (status === 404) return { value: undefined, index }
    if (status !== 200) {
      // Some endpoints report an unknown or expired token with status 500.
      const isRefused = status === 403 || /ACL token (not found|expired)/.test(text)
      const cause = `HTTP ${status}: ${text.trim().slice(0, 200)}`
      throw this.#error(isRefused ? 'NOMAD_FORBIDDEN' : 'NOMAD_UNREACHABLE', path, cause)
    }
    try {
      return { value: v.parse(schema, JSON.parse(text)), index }
    } catch (cause) {
      throw this.#error('NOMAD_UNREACHABLE', path, cause)
    }
  }

  close(): void {
    this.#agent.destroy()
  }

  async #get(path: string, options: RequestOptions): Promise<NomadResponse> {
    const { signal, waitMs = 0, isAnonymous } = options
    const { token } = this.#options
    try {
      // The agent's connections do the TLS handshake themselves.
      const { status, headers, body } = await sendRequest(new URL('http://nomad'), {
        agent: this.#agent,
        path,
        signal,
        timeout: waitMs + TIMEOUT_MS,
        maxBytes: MAX_RESPONSE_BYTES,
        headers: {
          host: new URL(this.url).host,
          ...(token !== undefined && !isAnonymous && { 'x-nomad-token': token }),
        },
      })
      return { status, text: body.toString(), index: String(headers['x-nomad-index'] ?? 0) }
    } catch (cause) {
      signal.throwIfAborted()
      const hint = cause instanceof UntrustedListenerError ? UNTRUSTED_HINT : undefined
      throw this.#error('NOMAD_UNREACHABLE', path, cause, hint)
    }
  }

  async #connect(): Promise<Socket> {
    const { protocol, hostname, port } = new URL(this.url)
    const { caPem: ca, certificatePem: cert, keyPem: key, agentUids } = this.#options
    const [host, isTls] = [hostname.replace(/^\[|\]$/g, ''), protocol === 'https:']
    const server = { host, port: Number(port || (isTls ? 443 : 80)), connectTimeoutMs: CONNECT_MS }
    const socket = (await connectTrusted(server, agentUids)).setNoDelay()
    if (!isTls) return socket
    // Node.js holds back all data until the certificate has been verified.
    return connectTls({
      socket,
      ...(ca !== undefined && { ca }),
      ...(cert !== undefined && key !== undefined && { cert, key }),
      checkServerIdentity: (_, certificate) =>
        AGENT_CERTIFICATE_NAME.test(certificate.subjectaltname ?? '')
          ? undefined
          : checkServerIdentity(host, certificate),
    })
  }

  #error(
    code: 'NOMAD_FORBIDDEN' | 'NOMAD_UNREACHABLE',
    path: string,
    cause: unknown,
    hint?: string,
  ): NavstarError {
    const attempt = `read ${this.url}${path.split('?')[0]}`
    return new NavstarError(code, { attempt, cause, ...(hint && { hint }) })
  }
}

/**
 * Returns the configured URL, or for `auto` the URLs of the local addresses that accept connections
 * on Nomad's port. A refused connection costs far less than reading the kernel's list of listeners.
 */
export async function listNomadUrls({ url, caPem }: NomadOptions): Promise<readonly string[]> {
  if (url !== 'auto') return url === undefined ? [] : [new URL(url).origin]
  const own = Object.values(networkInterfaces())
    .flatMap((each) => each ?? [])
    .flatMap(({ address }) => parseIp(address) ?? [])
    .filter((address) => !isHostDependentAddress(address))
  const urls = ['127.0.0.1' as Ip, ...own].map(async (address) => {
    const endpoint = { address, port: NOMAD_PORT }
    if ((await probeTcpPort(endpoint, CONNECT_MS)) !== 'connected') return []
    return `${caPem === undefined ? 'http' : 'https'}://${formatEndpoint(endpoint)}`
  })
  return (await Promise.all(urls)).flat()
}

/** Returns the CNI directories of the local Nomad client, or undefined if none can be read. */
export async function readNomadCniDirectories(
  options: NomadOptions,
): Promise<{ readonly configDirectory: string; readonly binaryDirectory: string } | undefined> {
  for (const url of await listNomadUrls(options)) {
    const api = new NomadApi(url, options)
    // Any program may listen on these ports, and answer anything.
    const facts = await api.identify(AbortSignal.timeout(TIMEOUT_MS)).catch(() => undefined)
    api.close()
    const { CNIConfigDir: configDirectory, CNIPath: paths } = facts?.config.Client ?? {}
    const binaryDirectory = paths?.split(':')[0]
    if (configDirectory && binaryDirectory) return { configDirectory, binaryDirectory }
  }
  return undefined
}
