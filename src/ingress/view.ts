/** Describes the cluster's entry hosts from their records. This file performs no I/O. */
import {
  type FloatingAddress,
  type IngressView,
  type Publication,
  parsePublishTarget,
} from '../model/ingress.ts'
import type { Ip } from '../model/ip.ts'
import type { MemberState, NodeId } from '../model/node.ts'
import { formatRanges, isInRanges } from './config.ts'
import type { EntryRecord } from './records.ts'

export interface Entry {
  readonly node: NodeId
  readonly host: string
  readonly nodeIp: Ip
  readonly state: MemberState
  readonly record: EntryRecord
}

/** Names and sorts the hosts. The view refers to them by name, so hosts that share one get their addresses. */
export function nameEntries(
  entries: readonly Omit<Entry, 'host'>[],
  nameOf: (node: NodeId) => string | undefined,
): Entry[] {
  return [...Map.groupBy(entries, ({ node }) => nameOf(node))]
    .flatMap(([name, same]) =>
      same.map((entry) => ({ ...entry, host: (same.length === 1 && name) || entry.nodeIp })),
    )
    .sort((left, right) => left.host.localeCompare(right.host, 'en', { numeric: true }))
}

/** @param requests maps the id of each service that asks to be published to the option's value */
export function describeIngress(
  entries: readonly Entry[],
  requests: ReadonlyMap<string, string>,
): IngressView {
  return {
    entryHosts: entries.map(({ record, ...entry }) => ({
      ...entry,
      addresses: record.addresses,
      clients: record.clients,
      ports: formatRanges(record.ports),
    })),
    floating: describeFloating(entries),
    publications: [...requests].flatMap(([service, target]) =>
      entries.length > 0
        ? entries.map((entry) => describePublication(entry, service, target))
        : [
            {
              service,
              target,
              host: '',
              endpoints: [],
              masqueraded: [],
              refusal: 'no host has the option publish-ports',
            },
          ],
    ),
  }
}

/** Describes the requests whose port is in no entry host's `publish-ports`. */
export function findUnofferedPorts(
  entries: readonly { readonly record: Pick<EntryRecord, 'ports'> }[],
  requests: readonly (readonly [service: string, target: string])[],
): readonly string[] {
  return requests.flatMap(([service, target]) => {
    const port = parsePublishTarget(target)?.port ?? 0
    const isOffered = entries.some(({ record }) => isInRanges(record.ports, port))
    return isOffered ? [] : `${service} asks for port ${port}`
  })
}

function describePublication(entry: Entry, service: string, target: string): Publication {
  const { host, state, record } = entry
  const refuse = (refusal: string) => ({
    service,
    target,
    host,
    endpoints: [],
    masqueraded: [],
    refusal,
  })
  const port = parsePublishTarget(target)?.port ?? 0
  if (!isInRanges(record.ports, port))
    return refuse(`its option publish-ports does not list ${port}`)
  if (!isUp(entry)) return refuse('the host is down')
  const claim = record.claims.find((each) => each.service === service && each.target === target)
  if (claim === undefined)
    return refuse(state === 'alive' ? 'it has not seen the label yet' : 'its daemon is down')
  const { endpoints, refusal, masqueraded } = claim
  return { service, target, host, endpoints, refusal, masqueraded }
}

/** The kernel of an unmanaged host still answers for the address that it held. */
export function describeFloating(entries: readonly Entry[]): readonly FloatingAddress[] {
  const all = entries.flatMap((entry) => entry.record.floating.map((each) => ({ entry, ...each })))
  return [...Map.groupBy(all, ({ address }) => address)].map(([address, own]) => {
    const holders = own.filter(({ entry, state }) => isUp(entry) && state === 'held')
    const holder = holders.find(({ entry }) => entry.state === 'alive') ?? holders[0]
    const candidates = own.map(({ entry, state }) => ({
      host: entry.host,
      state: isUp(entry) ? state : ('down' as const),
    }))
    return { address, holder: holder?.entry.host, candidates }
  })
}

function isUp({ state }: Entry): boolean {
  return state === 'alive' || state === 'unmanaged'
}
