/**
 * The JSON of `/v1/navstar/connect`, which tests a connection and diagnoses its failure. The comments
 * here become the descriptions in `docs/reference/openapi.json`.
 */

/** The body of `POST /v1/navstar/connect`. */
export interface ConnectRequest {
  /** A name or address with a port, such as `db:5432` or `dns:53/udp`. A service with one port needs none. */
  readonly target: string
  /** The client: a task or container by id, name or address, or a node. Defaults to the responding host. */
  readonly from?: string | undefined
}

export const CONNECT_STEPS = [
  'client',
  'name',
  'publish',
  'vip',
  'policy',
  'route',
  'connect',
  'backend',
  'mtu',
] as const

/** One step on the path from the client to a backend. */
export interface ConnectStep {
  readonly kind: (typeof CONNECT_STEPS)[number]
  /** `warning` marks a fault that did not prevent the connection, or a test without a result. */
  readonly state: 'ok' | 'warning' | 'failed'
  readonly text: string
  readonly durationMs: number
}

/** A reason why connections fail, and its remedy. */
export interface ConnectCause {
  /**
   * One of `unknown-name`, `typo`, `short-name`, `resolver`, `not-joined`, `label`, `unpublished`, `wrong-port`,
   * `no-backend`, `isolation`, `no-route`, `host-down`, `loopback`, `bind-address`, `backend-port`,
   * `refused`, `closed`, `overloaded`, `timeout`, `firewall`, `mtu`, `dataplane`, `client`,
   * `not-published` and `masqueraded`. Later versions may add codes.
   */
  readonly code: string
  /** True if the fault exists, but did not prevent the connection. */
  readonly isWarning: boolean
  readonly message: string
  readonly fix: string
}

/** The response of `/v1/navstar/connect`. */
export interface ConnectReport {
  /** True if there is no cause other than warnings. */
  readonly isSuccess: boolean
  readonly steps: readonly ConnectStep[]
  /** Warnings come last. */
  readonly causes: readonly ConnectCause[]
}
