import { classifyLinks, type HostLink } from '../../src/kernel/host-links.ts'
import type { Link } from '../../src/kernel/routes.ts'
import { ip } from '../l4lb/records.ts'

export interface LinkSpec extends Partial<Link> {
  readonly name: string
  /** For example `10.0.0.1/24`. */
  readonly address?: string | undefined
  readonly isDefault?: boolean
  readonly ports?: readonly LinkSpec[]
}

/** Classifies these links and their ports on the node 10.0.0.1. */
export function hostLinks(...specs: readonly LinkSpec[]): readonly HostLink[] {
  const ports = specs.flatMap(({ ports = [] }, at) =>
    ports.map((port) => ({ ...port, masterIndex: at + 1 })),
  )
  const defaults = { isUp: true, isLoopback: false, mtu: 1500 }
  const links = [...specs, ...ports].map((spec, at) => ({ ...defaults, ...spec, index: at + 1 }))
  const addresses = links.flatMap(({ index, address }) => {
    const [text, length] = address?.split('/') ?? []
    if (text === undefined) return []
    const scope = text.startsWith('fe80') ? 253 : 0
    return { linkIndex: index, address: ip(text), prefixLength: Number(length), scope }
  })
  const defaultRouteLinks = links.filter(({ isDefault }) => isDefault).map(({ index }) => index)
  return classifyLinks({ links, addresses, defaultRouteLinks }, ip('10.0.0.1'))
}
