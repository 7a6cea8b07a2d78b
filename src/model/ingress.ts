/** Published ports and floating addresses, as the load balancer and the API see them (ADR 48). */
import { parseEndpoint } from './endpoint.ts'
import type { Ip } from './ip.ts'
import { isWildcard } from './ip.ts'
import type { Mac } from './mac.ts'
import type { MemberState, NodeId } from './node.ts'
import { type Port, type Protocol, parsePort, toPort } from './port.ts'
import type { ServiceKey } from './vip.ts'
import { formatEndpoint } from './vip.ts'

/** Also the time for which a published port stays with a service that has disappeared. */
export const DEFAULT_PUBLISH_RETRY_SECONDS = 15

/** Without an address, a port is published on all addresses of the entry hosts. */
export interface PublishTarget {
  readonly address?: Ip
  readonly port: Port
}

/** Parses the value of the option `PUBLISH`: `443`, `192.168.1.50:443` or `[fd00::50]:443`. */
export function parsePublishTarget(text: string): PublishTarget | undefined {
  const endpoint = parseEndpoint(text)
  const port = endpoint ? toPort(endpoint.port) : parsePort(text)
  return port && { ...endpoint, port }
}

export function formatPublishTarget({ address, port }: PublishTarget): string {
  return address === undefined || isWildcard(address)
    ? String(port)
    : formatEndpoint({ address, port })
}

/** A use of a port by the host, or by a port mapping. */
export interface PortUse {
  readonly protocol: Protocol
  readonly port: number
  /** Absent for all addresses of both IP versions. */
  readonly address?: Ip | undefined
  /** For example `a process of user 33`. */
  readonly owner: string
}

/** An entry host, as the firewall of a backend's host recognises it. */
export interface EntrySource {
  /** The source of its masqueraded connections and its probes. */
  readonly nodeIp: Ip
  /** The MAC address of its VTEP, if it passes on the addresses of clients. */
  readonly mac?: Mac | undefined
}

/** Says which service an address and port of this host lead to. */
export interface Alias {
  readonly source: ServiceKey
  /** The backends, as `address:port`, for which the routes are in place. Undefined admits all. */
  readonly admitted?: readonly string[]
}

/**
 * A candidate's state for a floating address.
 *
 * - `held`: this host answers for it.
 * - `standby`: another candidate does.
 * - `foreign`: another machine or program does.
 * - `vacant`: no machine has answered yet.
 * - `unusable`: this host is not on its link.
 */
export const FLOATING_STATES = ['held', 'standby', 'foreign', 'vacant', 'unusable'] as const

export type FloatingState = (typeof FLOATING_STATES)[number]

/** A node with the option `publish-ports`. */
export interface EntryHost {
  readonly node: NodeId
  /** Its name, or else its address. */
  readonly host: string
  readonly nodeIp: Ip
  readonly state: MemberState
  /** The addresses on which it publishes ports, except the floating ones. */
  readonly addresses: readonly Ip[]
  /** The ports that it may publish, e.g. `80, 443, 8000-8099`. */
  readonly ports: string
  /** Its restrictions, e.g. `in 10.0.0.0/8 on eth0`. Absent if every client may connect. */
  readonly clients?: string | undefined
}

export interface FloatingAddress {
  readonly address: Ip
  /** The host that answers for the address. Absent if none does. */
  readonly holder?: string | undefined
  readonly candidates: readonly { readonly host: string; readonly state: FloatingState | 'down' }[]
}

/** What one entry host does with a service that asks to be published. */
export interface Publication {
  readonly service: string
  /** The value of the option `PUBLISH`. */
  readonly target: string
  /** Empty if the cluster has no entry host. */
  readonly host: string
  /** The addresses and ports at which it serves outside clients. */
  readonly endpoints: readonly string[]
  /** Why it does not publish the service, or not on every address. */
  readonly refusal?: string | undefined
  /** Some of the backends that do not see the client's address. */
  readonly masqueraded: readonly { readonly backend: string; readonly reason: string }[]
}

export interface IngressView {
  readonly entryHosts: readonly EntryHost[]
  readonly floating: readonly FloatingAddress[]
  readonly publications: readonly Publication[]
}
