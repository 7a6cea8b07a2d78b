/**
 * The entry hosts of a chaos run. The first three hosts publish `shop` and `web`, and share two floating
 * addresses. A response of `shop` contains the client's address, so a masqueraded request is a wrong answer.
 */
import { execCommand } from '../../src/base/exec.ts'
import type { IngressView } from '../../src/model/ingress.ts'
import type { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import { OUTSIDE_ADDRESS } from '../network/outside.ts'
import type { CallTarget } from './client-protocol.ts'

export const PUBLISHED_PORTS = { shop: 80, web: 81 } as const
export const FLOATING_ADDRESSES: readonly string[] = ['10.99.0.200', 'fd99::200']

export function isEntryHost({ number }: ClusterHost): boolean {
  return number <= 3
}

export function listIngressFlags(host: ClusterHost): readonly string[] {
  const [ports, addresses] = [Object.values(PUBLISHED_PORTS).join(), FLOATING_ADDRESSES.join()]
  return isEntryHost(host) ? ['--publish-ports', ports, '--floating-addresses', addresses] : []
}

/** `shop` has only IPv4 backends. It is also called at each entry host's own address, as `shop-via-hN`. */
export function listOutsideTargets({ hosts }: Cluster): readonly CallTarget[] {
  const shop = {
    port: PUBLISHED_PORTS.shop,
    servers: hosts.map(({ name }) => `shop@${name} for ${OUTSIDE_ADDRESS}`),
  }
  const web = { port: PUBLISHED_PORTS.web, servers: hosts.map(({ name }) => `web@${name}`) }
  return [
    ...FLOATING_ADDRESSES.slice(0, 1).map((address) => ({ ...shop, label: 'shop', address })),
    ...FLOATING_ADDRESSES.map((address) => ({ ...web, label: 'web', address })),
    ...hosts
      .filter(isEntryHost)
      .map(({ name, ip }) => ({ ...shop, label: `shop-via-${name}`, address: ip })),
  ]
}

/** Lists for each floating address those of the hosts whose kernel answers for it. */
export async function listHolders(hosts: readonly ClusterHost[]): Promise<ClusterHost[][]> {
  const show = ['route', 'show', 'table', 'all', 'type', 'local']
  const routes = await Promise.all(
    hosts.map(({ sandbox }) => execCommand('ip', ['-n', sandbox.namespace, ...show])),
  )
  return FLOATING_ADDRESSES.map((address) =>
    hosts.filter((_, at) => routes[at]?.includes(`local ${address} `)),
  )
}

/** Formats the result of {@link listHolders}, as in `h1, h1+h2`. */
export function formatHolders(holders: readonly (readonly ClusterHost[])[]): string {
  return holders.map((hosts) => hosts.map(({ name }) => name).join('+') || 'none').join(', ')
}

/** Returns why the holders, or a host's view of them and of the published ports, have not converged. */
export async function findIngressDivergence(
  { hosts }: Cluster,
  host: ClusterHost,
): Promise<string | undefined> {
  const holders = await listHolders(hosts)
  if (holders.some(({ length }) => length !== 1)) return `holders ${formatHolders(holders)}`
  const text = await host.ask('/v1/navstar/cluster/ingress')
  if (text === undefined) return 'its API does not answer'
  const { entryHosts, floating, publications } = JSON.parse(text) as IngressView
  const showsHolders = FLOATING_ADDRESSES.every((address, at) => {
    const entry = entryHosts.find(({ nodeIp }) => nodeIp === holders[at]?.[0]?.ip)
    return entry && floating.some((each) => each.address === address && each.holder === entry.host)
  })
  const working = publications.filter(
    ({ service, refusal, masqueraded }) =>
      refusal === undefined && (service.startsWith('web') || masqueraded.length === 0),
  )
  // Both services have TCP and UDP.
  const isPublished = working.length === 4 * hosts.filter(isEntryHost).length
  return showsHolders && isPublished ? undefined : `ingress ${text}`
}
