/**
 * Routes navstar's DNS zones, and nothing else, from systemd-resolved to navstar.
 *
 * systemd-resolved assigns servers and routing domains to links, and has only one global set, which
 * belongs to the operator. navstar therefore gets a link of its own, a bridge without ports, as a
 * VPN would. The link does not survive a reboot; `navstar host resolver repair` restores it.
 *
 * **Source:** systemd-resolved.service(8) (Protocols and Routing), resolvectl(1)
 */
import { systemClock } from '../../base/clock.ts'
import { ignoreError } from '../../base/errors.ts'
import { COMMAND_FAILED, execCommand } from '../../base/exec.ts'
import { findListeners } from '../../kernel/listeners.ts'
import { type NetNamespace, openNamespace } from '../../kernel/namespace.ts'
import { assertApplied } from '../../kernel/operation.ts'
import type { RouteOperation } from '../../kernel/routes.ts'
import { addressBitsOf } from '../../model/cidr.ts'
import { familyOf, type Ip, isIpv4, isLoopback } from '../../model/ip.ts'
import { DNS_PORT } from '../config.ts'
import { isResolvedStub, tryReadText } from './resolv-conf.ts'

/** The link through which systemd-resolved reaches navstar. */
export const RESOLVED_LINK = 'navstar-dns'

/** The link's address if navstar listens on loopback. systemd-resolved ignores a link without one. */
const PLACEHOLDER_ADDRESS = '198.51.100.3' as Ip

/** `RT_SCOPE_SITE`. The kernel never selects such an address as the source for a global route. */
const SCOPE_SITE = 200

const RETRY = { attempts: 10, pauseMs: 100 } as const

/** Returns true if the stub listener of systemd-resolved is running. */
export async function isResolvedListening(): Promise<boolean> {
  const listeners = await findListeners('udp', DNS_PORT)
  return listeners.some(({ address }) => isResolvedStub(address))
}

/** Returns true if LLMNR is in use on this host. **Source:** RFC 4795 §2 (port 5355) */
export async function isLlmnrEnabled(): Promise<boolean> {
  return (await findListeners('udp', 5355)).length > 0
}

/** Returns true if the link for systemd-resolved exists. It needs no privileges. */
async function hasResolvedLink(): Promise<boolean> {
  return (await tryReadText('/proc/self/net/dev')).includes(`${RESOLVED_LINK}:`)
}

/**
 * Returns true if the link exists and still has its server and routing domains, which `resolvectl
 * revert` removes. If systemd-resolved cannot be asked, the link alone decides.
 */
export async function isResolvedRouted(): Promise<boolean> {
  if (!(await hasResolvedLink())) return false
  const status = await readResolvedStatus(RESOLVED_LINK)
  return status === undefined || (status.includes('DNS Servers:') && status.includes('~spartan'))
}

/** Returns true if navstar's link keeps systemd-resolved from using its `FallbackDNS` servers. */
export async function suppressesFallbackServers(): Promise<boolean> {
  return (
    (await hasResolvedLink()) && !!(await readResolvedStatus())?.includes('Fallback DNS Servers')
  )
}

async function readResolvedStatus(...links: readonly string[]): Promise<string | undefined> {
  // `resolvectl` would start a stopped systemd-resolved.
  if (!(await isResolvedListening())) return undefined
  return execCommand('timeout', ['1', 'resolvectl', 'status', ...links]).catch(
    ignoreError(...COMMAND_FAILED),
  )
}

/**
 * Makes systemd-resolved send the queries for `domains` to one of `servers`, and try single-label
 * names in `searchDomains`. It can be repeated.
 */
export async function routeDomains(
  servers: readonly Ip[],
  domains: readonly string[],
  searchDomains: readonly string[],
): Promise<void> {
  const server = servers.find(isIpv4) ?? servers[0]
  if (server === undefined) return
  // systemd-resolved sends through the link, which reaches only the link's own local addresses.
  await addLink(isLoopback(server) ? PLACEHOLDER_ADDRESS : server)
  // The server comes last, because a link without routing domains would receive every query.
  const settings = [
    ['domain', ...domains.map((domain) => `~${domain}`), ...searchDomains],
    ...['dnssec', 'dnsovertls', 'llmnr', 'mdns'].map((feature) => [feature, 'no']),
    ['dns', server],
  ]
  for (const [verb = '', ...values] of settings)
    await runResolvectl([verb, RESOLVED_LINK, ...values])
}

/** Removes the link, and with it the routing domains in systemd-resolved. */
export async function removeResolvedLink(): Promise<void> {
  if (!(await hasResolvedLink())) return
  const host = await openNamespace()
  try {
    const index = await findLinkIndex(host)
    if (index !== undefined) await applyOperations(host, [{ kind: 'deleteLink', index }])
  } finally {
    host.close()
  }
}

/** Retries, because systemd-resolved learns of a new link asynchronously. */
async function runResolvectl(args: readonly string[]): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    try {
      await execCommand('resolvectl', args)
      return
    } catch (error) {
      if (attempt === RETRY.attempts) throw error
      await systemClock.sleep(RETRY.pauseMs, { signal: new AbortController().signal })
    }
  }
}

async function addLink(address: Ip): Promise<void> {
  const host = await openNamespace()
  try {
    if ((await findLinkIndex(host)) === undefined)
      await applyOperations(host, [{ kind: 'addLink', name: RESOLVED_LINK, linkKind: 'bridge' }])
    const linkIndex = (await findLinkIndex(host)) ?? 0
    const hasAddress = (await host.routes.addresses()).some(
      (each) => each.linkIndex === linkIndex && each.address === address,
    )
    const prefixLength = addressBitsOf(familyOf(address))
    const wanted = { linkIndex, address, prefixLength, scope: SCOPE_SITE }
    await applyOperations(host, [
      { kind: 'setLink', index: linkIndex, isUp: true },
      ...(hasAddress ? [] : [{ kind: 'addAddress', address: wanted } as const]),
    ])
  } finally {
    host.close()
  }
}

async function findLinkIndex(host: NetNamespace): Promise<number | undefined> {
  return (await host.routes.links()).find(({ name }) => name === RESOLVED_LINK)?.index
}

async function applyOperations(
  host: NetNamespace,
  operations: readonly RouteOperation[],
): Promise<void> {
  const attempt = `change the link ${RESOLVED_LINK}`
  assertApplied(attempt, await host.routes.applyRoutes(operations))
}
