/**
 * Decides which service gets each address and port of an entry host. It performs no I/O.
 *
 * A service that asks for a port has a claim, and the oldest claim wins. Entry hosts adopt each other's
 * claim times, so they agree. A claim outlives its service for the retry time, and a program of the host
 * keeps its port for as long, so that neither loses it in a restart. A program that starts to listen on a
 * published port does not get it.
 */
import * as v from 'valibot'
import {
  DEFAULT_PUBLISH_RETRY_SECONDS,
  type PortUse,
  parsePublishTarget,
} from '../model/ingress.ts'
import { familyOf, type Ip } from '../model/ip.ts'
import {
  formatEndpoint,
  formatServiceId,
  type Service,
  type ServiceAddress,
  type ServiceKey,
  serviceKeyOf,
} from '../model/vip.ts'
import { isInRanges, type PortRange } from './config.ts'

interface Claim {
  readonly service: string
  readonly target: string
  /** Wall time. */
  readonly sinceMs: number
}

export interface PortInputs {
  /** The services with the option `publish`. */
  readonly requests: readonly Service[]
  /** True if the service exists, with or without that option. */
  readonly exists: (key: ServiceKey) => boolean
  readonly addresses: readonly Ip[]
  /** The addresses among them that belong to navstar, so that the host's programs do not count. */
  readonly floating: readonly Ip[]
  readonly uses: readonly PortUse[]
  /** True if the kernel already serves the address and port. */
  readonly isServed: (endpoint: ServiceAddress) => boolean
  readonly peerClaims: readonly Claim[]
  readonly nowMs: number
  readonly wallMs: number
}

export interface Assignment extends Claim {
  /** Maps each address and port that the service has to the key of its VIP. */
  readonly endpoints: ReadonlyMap<ServiceKey, ServiceKey>
  /** Why it lacks some or all. */
  readonly refusal?: string | undefined
  /** A conflict that an operator must resolve. */
  readonly conflict?: string | undefined
}

export const savedPortsSchema = v.object({
  boot: v.string(),
  claims: v.array(v.object({ service: v.string(), target: v.string(), sinceMs: v.number() })),
  taken: v.array(v.tuple([v.string(), v.string()])),
})

type SavedPorts = v.InferOutput<typeof savedPortsSchema>

interface LiveClaim extends Claim {
  sinceMs: number
  /** Until when the claim lasts without a request. Each VIP of the service has its own such time. */
  endMs: number
  readonly sources: Map<ServiceKey, { readonly service: Service; readonly endMs: number }>
}

const HOLD_MS = DEFAULT_PUBLISH_RETRY_SECONDS * 1000
/** After a reboot, owners need longer to return. */
const START_HOLD_MS = 60_000

export class PortAssigner {
  readonly #allowed: readonly PortRange[]
  readonly #boot: string
  readonly #claims = new Map<string, LiveClaim>()
  /** The requested endpoints that the host uses or has recently used. */
  readonly #taken = new Map<string, { readonly owner: string; readonly endMs: number }>()

  /** @param boot the id of the host's current boot */
  constructor(
    allowed: readonly PortRange[],
    saved: SavedPorts | undefined,
    nowMs: number,
    boot: string,
  ) {
    this.#allowed = allowed
    this.#boot = boot
    const endMs = nowMs + (saved?.boot === boot ? HOLD_MS : START_HOLD_MS)
    for (const claim of saved?.claims ?? [])
      this.#claims.set(idOf(claim), { ...claim, endMs, sources: new Map() })
    for (const [key, owner] of saved?.taken ?? []) this.#taken.set(key, { owner, endMs })
  }

  save(): SavedPorts {
    return {
      boot: this.#boot,
      claims: [...this.#claims.values()].map(({ service, target, sinceMs }) => ({
        service,
        target,
        sinceMs,
      })),
      taken: [...this.#taken].map(([key, { owner }]) => [key, owner]),
    }
  }

  /** Returns the claims, oldest first, with what each gets. */
  assign(inputs: PortInputs): readonly Assignment[] {
    this.#addClaims(inputs)
    this.#expireClaims(inputs)
    for (const [key, { endMs }] of this.#taken) if (endMs <= inputs.nowMs) this.#taken.delete(key)
    const owners = new Map<ServiceKey, string>()
    return [...this.#claims.values()]
      .sort((left, right) => left.sinceMs - right.sinceMs || (idOf(left) < idOf(right) ? -1 : 1))
      .map((claim) => this.#assignClaim(claim, owners, inputs))
  }

  #addClaims({ requests, peerClaims, nowMs, wallMs }: PortInputs): void {
    // A new claim is the youngest even if the clock has been set back.
    const known = [...this.#claims.values(), ...peerClaims]
    const sinceMs = known.reduce((latest, each) => Math.max(latest, each.sinceMs + 1), wallMs)
    for (const service of requests) {
      const named = { service: formatServiceId(service), target: service.options?.publish ?? '' }
      if (!isInRanges(this.#allowed, parsePublishTarget(named.target)?.port ?? 0)) continue
      const endMs = nowMs + Math.max(HOLD_MS, 1000 * (service.options?.retrySeconds ?? 0))
      const claim = this.#claims.get(idOf(named)) ?? {
        ...named,
        sinceMs,
        endMs,
        sources: new Map(),
      }
      claim.endMs = endMs
      claim.sources.set(serviceKeyOf(service), { service, endMs })
      this.#claims.set(idOf(named), claim)
    }
    for (const peer of peerClaims) {
      const own = this.#claims.get(idOf(peer))
      if (own) own.sinceMs = Math.min(own.sinceMs, peer.sinceMs)
    }
  }

  /** A claim ends at once if its service still exists, but no longer asks for the port. */
  #expireClaims({ requests, exists, nowMs }: PortInputs): void {
    const current = new Set(requests)
    for (const [id, claim] of this.#claims) {
      const ended = [...claim.sources].filter(
        ([key, { service, endMs }]) => !current.has(service) && (endMs <= nowMs || exists(key)),
      )
      for (const [key] of ended) claim.sources.delete(key)
      if (claim.sources.size === 0 && (ended.length > 0 || claim.endMs <= nowMs))
        this.#claims.delete(id)
    }
  }

  #assignClaim(claim: LiveClaim, owners: Map<ServiceKey, string>, inputs: PortInputs): Assignment {
    const { service, target, sinceMs } = claim
    const sources = [...claim.sources.values()].map((each) => each.service)
    const wanted = listEndpoints(claim, inputs.addresses)
    const verdicts = wanted.flatMap((endpoint) => {
      const key = serviceKeyOf(endpoint)
      const senior = owners.get(key)
      owners.set(key, senior ?? service)
      const source = sources.findLast(
        ({ address }) => familyOf(address) === familyOf(endpoint.address),
      )
      return source ? { key, source, ...this.#judge(endpoint, { source, senior }, inputs) } : []
    })
    const granted = verdicts.filter(({ refusal }) => refusal === undefined)
    const absence = verdicts.length === 0 ? explainAbsence(claim, wanted.length > 0) : undefined
    return {
      service,
      target,
      sinceMs,
      endpoints: new Map(granted.map(({ key, source }) => [key, serviceKeyOf(source)])),
      refusal: verdicts.find(({ refusal }) => refusal)?.refusal ?? absence,
      conflict: verdicts.find(({ conflict }) => conflict)?.conflict,
    }
  }

  /** @param senior the service with an older claim on the endpoint */
  #judge(
    endpoint: ServiceAddress,
    { source, senior }: { readonly source: Service; readonly senior: string | undefined },
    inputs: PortInputs,
  ): Pick<Assignment, 'refusal' | 'conflict'> {
    const [service, where] = [formatServiceId(source), formatEndpoint(endpoint)]
    // Connections to the backend would otherwise be balanced a second time.
    if (source.backends.some((each) => formatEndpoint(each.published ?? each) === where))
      return { refusal: `its own backend answers at ${where}, behind the host’s firewall` }
    const owner = senior ?? this.#findUser(endpoint, inputs)
    if (owner === undefined) return {}
    if (senior === undefined && inputs.isServed(endpoint))
      return { conflict: `${owner} gets no connections at ${where}, where ${service} is published` }
    return {
      refusal: `PORT_TAKEN: ${where} belongs to ${owner}`,
      conflict: `${service} is not published at ${where}, which belongs to ${owner}`,
    }
  }

  #findUser(endpoint: ServiceAddress, inputs: PortInputs): string | undefined {
    if (inputs.floating.includes(endpoint.address)) return undefined
    const key = serviceKeyOf(endpoint)
    const owner = inputs.uses.find((use) => covers(use, endpoint))?.owner
    if (owner && !inputs.isServed(endpoint))
      this.#taken.set(key, { owner, endMs: inputs.nowMs + HOLD_MS })
    return owner ?? this.#taken.get(key)?.owner
  }
}

function idOf({ service, target }: Omit<Claim, 'sinceMs'>): string {
  return `${service} ${target}`
}

function listEndpoints({ service, target }: Claim, addresses: readonly Ip[]): ServiceAddress[] {
  const parsed = parsePublishTarget(target)
  if (parsed === undefined) return []
  const protocol = service.endsWith('/udp') ? 'udp' : 'tcp'
  return addresses
    .filter((address) => (parsed.address ?? address) === address)
    .map((address) => ({ address, port: parsed.port, protocol }))
}

function covers({ protocol, port, address }: PortUse, endpoint: ServiceAddress): boolean {
  if (protocol !== endpoint.protocol || port !== endpoint.port) return false
  if (address === '0.0.0.0') return familyOf(endpoint.address) === 4
  return address === undefined || address === '::' || address === endpoint.address
}

function explainAbsence({ target, sources }: LiveClaim, hasAddress: boolean): string {
  if (sources.size === 0) return 'the service has no backend'
  if (hasAddress) return 'the host has no address of the same IP version as the backends'
  return `the host does not publish on ${parsePublishTarget(target)?.address ?? 'any address'}`
}
