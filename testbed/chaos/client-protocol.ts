/** The messages between the chaos test and its client processes. */

/** An address that the clients keep calling by TCP and UDP. */
export interface CallTarget {
  /** A service such as `web`, or an overlay container such as `overlay@h2`. */
  readonly label: string
  readonly address: string
  readonly port: number
  /** The names of the servers that may answer at this address. */
  readonly servers: readonly string[]
}

/** A DNS name that the clients keep resolving. */
export interface LookupTarget {
  readonly label: string
  readonly name: string
  /** An address that every answer must contain. It also selects between A and AAAA queries. */
  readonly address: string
}

/** Replaces a client's targets. Connections to targets that stay the same remain open. */
export interface ClientPlan {
  readonly calls: readonly CallTarget[]
  readonly lookups: readonly LookupTarget[]
  /** Changing this number makes the client reopen its long-lived connections. */
  readonly generation: number
}

/** One request that was not answered, or was answered by the wrong server. */
export interface RequestFailure {
  readonly kind: 'tcp' | 'udp' | 'open tcp' | 'open udp' | 'dns'
  readonly label: string
  readonly address: string
  readonly cause: string
  /** True if a server of another service answered. No fault excuses that. */
  readonly isMisdirected: boolean
  /** Times on the machine's monotonic clock. */
  readonly startedMs: number
  readonly endedMs: number
}

/** What a client has observed since its last report. */
export interface ClientReport {
  readonly requests: number
  readonly failures: readonly RequestFailure[]
  /** Every request that began before this time has been reported. */
  readonly settledMs: number
}
