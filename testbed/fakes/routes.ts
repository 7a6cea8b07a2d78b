/** In-memory links, addresses, routes, rules and neighbours, with the kernel's rtnetlink errors. */

import type { KernelOutcome } from '../../src/kernel/operation.ts'
import type {
  Link,
  LinkAddress,
  Neighbour,
  Route,
  RouteOperation,
  RoutePath,
  RoutingRule,
  RtnetlinkApi,
} from '../../src/kernel/routes.ts'
import { cidrContains, parseCidr } from '../../src/model/cidr.ts'
import { type Ip, isIpv4 } from '../../src/model/ip.ts'
import { toOperationResult } from './errno.ts'
import { changeLinks, changeRows, type Outcome, type RouteState } from './links.ts'

/** The initial state of the namespace. */
export type FakeRouteState = Pick<RouteState, 'links' | 'addresses' | 'routes'> &
  Partial<RouteState>

export class FakeRouteTables implements RtnetlinkApi {
  #state: RouteState

  constructor(state: FakeRouteState) {
    this.#state = { rules: [], neighbours: [], ...state }
  }

  /** Replaces parts of the state, e.g. to simulate a link that appears or disappears. */
  edit(changes: Partial<RouteState>): void {
    this.#state = { ...this.#state, ...changes }
  }

  async links(): Promise<readonly Link[]> {
    return this.#state.links
  }

  async addresses(): Promise<readonly LinkAddress[]> {
    return this.#state.addresses
  }

  async routes(protocol?: number): Promise<readonly Route[]> {
    const { routes } = this.#state
    return protocol === undefined ? routes : routes.filter((each) => each.protocol === protocol)
  }

  async routesExcept(protocols: readonly number[]): Promise<readonly Route[]> {
    return this.#state.routes.filter(({ protocol }) => !protocols.includes(protocol))
  }

  /** Finds the longest matching prefix in any table. The fake's routes have no MTU. */
  async paths(destinations: readonly Ip[]): Promise<readonly RoutePath[]> {
    const routes = this.#state.routes
      .flatMap(({ destination, linkIndex }) => {
        const cidr = parseCidr(destination)
        return cidr === undefined || linkIndex === undefined ? [] : [{ cidr, linkIndex }]
      })
      .sort((left, right) => right.cidr.prefixLength - left.cidr.prefixLength)
    const links = destinations.flatMap(
      (address) => routes.find(({ cidr }) => cidrContains(cidr, address))?.linkIndex ?? [],
    )
    return [...new Set(links)].map((index) => ({ linkIndexes: [index] }))
  }

  /** The fake has only one namespace, so no veth has a far end in another one. */
  async vethPeerMac(): Promise<undefined> {
    return undefined
  }

  async defaultRouteLinks(): Promise<readonly number[]> {
    const defaults = this.#state.routes.filter(({ destination }) => destination.endsWith('/0'))
    return defaults.flatMap(({ linkIndex }) => linkIndex ?? [])
  }

  async rules(): Promise<readonly RoutingRule[]> {
    return this.#state.rules
  }

  async neighbours(links?: readonly number[]): Promise<readonly Neighbour[]> {
    const { neighbours } = this.#state
    return neighbours.filter(({ linkIndex }) => links?.includes(linkIndex) ?? true)
  }

  async applyRoutes(operations: readonly RouteOperation[]): Promise<readonly KernelOutcome[]> {
    return operations.map((operation) => {
      const outcome = this.#run(operation)
      if (typeof outcome === 'string') return toOperationResult(outcome)
      this.edit(outcome)
      return toOperationResult(undefined)
    })
  }

  #run(operation: RouteOperation): Outcome {
    const kind = KINDS.find((each) => operation.kind.startsWith(each)) ?? 'add'
    if ('route' in operation) return this.#changeRoute(operation.route, kind)
    if ('address' in operation) return this.#changeAddress(operation.address, kind)
    if ('rule' in operation) {
      const { rule } = operation
      const isSame = (existing: RoutingRule) =>
        RULE_KEY.every((field) => existing[field] === rule[field])
      const rules = changeRows(this.#state.rules, rule, { kind, isSame, missing: 'ENOENT' })
      return typeof rules === 'string' ? rules : { rules }
    }
    if ('neighbour' in operation) return this.#changeNeighbour(operation.neighbour, kind)
    return changeLinks(this.#state, operation)
  }

  /**
   * A route is identified by destination, table and priority. A deletion must also match the fields
   * in `DELETION_KEY`.
   */
  #changeRoute(route: Route, kind: Kind): Outcome {
    const { links, addresses, routes } = this.#state
    const { linkIndex, preferredSource: source } = route
    const isDeletion = kind === 'delete'
    if (!isDeletion && linkIndex !== undefined && !links.some(({ index }) => index === linkIndex))
      return 'ENODEV'
    if (!isDeletion && source !== undefined && !addresses.some(({ address }) => address === source))
      return 'EINVAL'
    const isSame = (existing: Route): boolean =>
      existing.destination === route.destination &&
      existing.table === route.table &&
      (existing.priority ?? 0) === (route.priority ?? 0) &&
      (!isDeletion || DELETION_KEY.every((field) => existing[field] === route[field]))
    const changed = changeRows(routes, route, { kind, isSame, missing: 'ESRCH' })
    return typeof changed === 'string' ? changed : { routes: changed }
  }

  /**
   * Deleting an IPv4 address deletes the routes that use it as their preferred source. IPv6 routes
   * only lose that attribute.
   */
  #changeAddress(address: LinkAddress, kind: Kind): Outcome {
    const { links, addresses, routes } = this.#state
    if (kind === 'add' && !links.some(({ index }) => index === address.linkIndex)) return 'ENODEV'
    const isSame = (existing: LinkAddress) =>
      existing.address === address.address && existing.linkIndex === address.linkIndex
    const changed = changeRows(addresses, address, { kind, isSame, missing: 'EADDRNOTAVAIL' })
    if (typeof changed === 'string') return changed
    if (kind === 'add') return { addresses: changed }
    const remaining = routes.flatMap((route) => {
      const { preferredSource, ...rest } = route
      if (preferredSource !== address.address) return [route]
      return isIpv4(address.address) ? [] : [rest]
    })
    return { addresses: changed, routes: remaining }
  }

  /** A neighbour entry is keyed by its IP address, and an FDB entry by its MAC address. */
  #changeNeighbour(neighbour: Neighbour, kind: Kind): Outcome {
    const { links, neighbours } = this.#state
    const { linkIndex, isForwarding, mac, address } = neighbour
    if (!links.some(({ index }) => index === linkIndex)) return 'ENODEV'
    const isSame = (existing: Neighbour): boolean =>
      existing.linkIndex === linkIndex &&
      existing.isForwarding === isForwarding &&
      (isForwarding ? existing.mac === mac : existing.address === address)
    const changed = changeRows(neighbours, neighbour, { kind, isSame, missing: 'ENOENT' })
    return typeof changed === 'string' ? changed : { neighbours: changed }
  }
}

const KINDS = ['add', 'replace', 'delete'] as const
type Kind = (typeof KINDS)[number]

/** The fields that identify a rule. */
const RULE_KEY = ['family', 'priority', 'table', 'source', 'destination', 'mark'] as const

/** The additional fields that must match when a route is deleted. */
const DELETION_KEY = ['linkIndex', 'preferredSource', 'protocol'] as const
