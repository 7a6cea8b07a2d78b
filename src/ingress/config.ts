import { formatList } from '../base/text.ts'
import type { Cidr } from '../model/cidr.ts'
import { formatCidr } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'

/** The first and the last port. */
export type PortRange = readonly [number, number]

export interface IngressOptions {
  /** The ports that labels may publish on this host. With any, it is an entry host. */
  readonly ports: readonly PortRange[]
  /** The names of the links on which outside clients may arrive. If absent, all. */
  readonly links?: readonly string[]
  /** If absent, every client may connect. */
  readonly clients?: readonly Cidr[]
  /** Addresses that another program moves. They are served even while this host lacks them. */
  readonly addresses: readonly Ip[]
  readonly floating: readonly Ip[]
}

export const INGRESS_DEFAULTS: IngressOptions = { ports: [], addresses: [], floating: [] }

export function isInRanges(ranges: readonly PortRange[], port: number): boolean {
  return ranges.some(([first, last]) => first <= port && port <= last)
}

/** Describes the clients that may connect, or returns undefined if all may. */
export function formatClients({ clients, links }: IngressOptions): string | undefined {
  const parts = [
    clients && `in ${formatList(clients.map(formatCidr)) || 'no prefix'}`,
    links && `on ${formatList(links) || 'no link'}`,
  ]
  return parts.filter(Boolean).join(' ') || undefined
}

export function formatRanges(ranges: readonly PortRange[]): string {
  return ranges.map(([first, last]) => (first === last ? first : `${first}-${last}`)).join(', ')
}
