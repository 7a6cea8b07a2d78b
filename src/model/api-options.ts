/** The listen addresses and credentials of the HTTP API. */
export interface ApiOptions {
  /** The loopback address for plain HTTP, e.g. `127.0.0.1:62080`. */
  readonly listen: string
  /** The path of the Unix socket on which the API serves the root user. */
  readonly socketPath: string
  /** The token that grants full access. If absent, the token in `tokenPath` is used. */
  readonly token?: string
  /** The file in which the daemon stores the token that it generates. */
  readonly tokenPath: string
  /** The token that grants read-only access over TLS. */
  readonly readToken?: string
  /**
   * The TLS address for remote clients, e.g. `0.0.0.0:62443`. It requires a certificate and key.
   */
  readonly tlsListen?: string
  readonly certificatePem?: string
  readonly keyPem?: string
  /** True on a DC/OS host, where Admin Router forwards requests with its client's Host header. */
  readonly isBehindAdminRouter?: boolean
}

/** Accepts 16 to 512 characters that are allowed in a bearer token. **Source:** RFC 6750 §2.1 */
export function isValidApiToken(text: string): boolean {
  return /^[\w.~+/=-]{16,512}$/.test(text)
}
