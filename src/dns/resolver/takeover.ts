/**
 * Takes over the host's resolver configuration so that all lookups go to navstar, and undoes that.
 * The CLI runs this code; the daemon does not.
 *
 * `/etc/resolv.conf` is replaced by a regular file even if it was a symlink, so that containers
 * copy addresses which they can reach. The original is kept next to it as a backup. Only addresses
 * that respond to a probe are written, and if none responds or the result fails the tests in
 * `verify.ts`, the original is restored.
 */
import { existsSync } from 'node:fs'
import { copyFile, link, lstat, mkdir, open, rename, rm, stat } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { ignoreError, NavstarError } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'
import { replaceFile } from '../../base/files.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { DNS_PORT, type DnsOptions } from '../config.ts'
import { searchDomainOf } from '../zones/short-names.ts'
import { listServedDomains } from '../zones/zones.ts'
import { isDockerdBypassing, planInterimResolvConf } from './dockerd.ts'
import { DROP_INS, MARKER_PATH, RESOLVED_DROP_IN_PATH } from './drop-ins.ts'
import { expandWildcard, removeResolverAddresses } from './listen-addresses.ts'
import {
  buildResolvConf,
  getBackupPath,
  isFromResolved,
  isResolvedStub,
  isWrittenByNavstar,
  MAX_NAMESERVERS,
  parseResolvConf,
  preferServerInDocker,
  RESOLV_CONF_PATH,
  readOriginalResolvConf,
  tryReadText,
  UPSTREAMS_PATH,
} from './resolv-conf.ts'
import {
  isLlmnrEnabled,
  isResolvedListening,
  isResolvedRouted,
  removeResolvedLink,
  routeDomains,
  suppressesFallbackServers,
} from './resolved.ts'
import {
  findForeignServer,
  lookUpSampleNames,
  servesNavstarZones,
  verifyResolution,
} from './verify.ts'

/** The parts of the daemon's configuration that determine the host's resolver configuration. */
export interface TakeoverConfig {
  readonly dns: DnsOptions
  readonly gossip: { readonly stateDirectory: string; readonly clusterId?: string }
}

type TakeoverOptions = Pick<DnsOptions, 'listen' | 'domain'>

/** The directory of the package's `navstar-dns`. Only the daemon's command line names it. */
export const PACKAGED_SERVER_DIRECTORY = '/var/lib/navstar-dns'

/** The planned or completed changes to the host's resolver configuration. */
export interface TakeoverPlan {
  /**
   * navstar's DNS addresses that responded to a test query, limited to the three that resolv.conf
   * can hold.
   */
  readonly answering: readonly Ip[]
  readonly changes: readonly FileChange[]
}

/**
 * Returns the file changes that would make navstar this host's DNS resolver, without applying them.
 */
export async function planTakeover(dns: TakeoverOptions): Promise<TakeoverPlan> {
  const answering = await probeNameservers(dns)
  const servers = answering.length > 0 ? answering : listNameservers(dns).slice(0, MAX_NAMESERVERS)
  return { answering, changes: await planTakeoverChanges(servers, dns) }
}

/**
 * Points the host's resolver at navstar, and verifies the result. If navstar does not respond or
 * the verification fails, restores the original configuration and throws.
 *
 * @returns the changes, and lines on what was verified
 * @throws NavstarError `DNS_TIMEOUT`, `HOST_RESOLVER_REFUSED`, `HOST_RESOLVER_UNVERIFIED`
 */
export async function takeOver(
  config: TakeoverConfig,
): Promise<TakeoverPlan & { readonly verified: string }> {
  const { dns, gossip } = config
  const answering = await probeNameservers(dns)
  if (answering.length === 0) {
    await restoreResolver()
    throw new NavstarError('DNS_TIMEOUT', { attempt: `ask ${dns.listen.join(', ')}` })
  }
  const ownDirectory = dns.serviceDirectory ?? join(gossip.stateDirectory, 'dns')
  const foreign = await findForeignServer(answering, [ownDirectory, PACKAGED_SERVER_DIRECTORY])
  if (foreign !== undefined)
    throw new NavstarError('HOST_RESOLVER_UNVERIFIED', {
      attempt: `ask ${foreign}`,
      cause: `the server that answers is not the navstar-dns in ${ownDirectory}`,
      hint: 'Nothing was changed. Run this command as root, with the state directory of the daemon. To find the other server: ss -lnup',
    })
  const original = await readOriginalResolvConf()
  const names = await lookUpSampleNames(original)
  try {
    await routeOwnDomains(config, answering)
    // Plan only now, because systemd-resolved adds navstar's search domain to the original file.
    const changes = await planTakeoverChanges(answering, dns)
    await applyChanges(changes)
    const { failure, hint, containerSkipReason } = await verifyResolution(answering, names)
    const cause = failure ?? (await findLoopThroughResolved(original, answering))
    const warnings = (await suppressesFallbackServers()) ? [FALLBACK_WARNING] : []
    if (cause !== undefined)
      throw new NavstarError('HOST_RESOLVER_UNVERIFIED', {
        attempt: 'verify the result',
        cause: [cause, ...warnings].join('; '),
        ...(hint && { hint }),
      })
    const skipReason = (await isDockerdBypassing())
      ? 'Docker’s default bridge bypasses navstar until dockerd restarts'
      : containerSkipReason
    const verified = [
      skipReason
        ? `Verified from this host, but not from a container: ${skipReason}`
        : 'Verified from this host and from a container’s position.',
      ...(names.resolvable.length + names.missing.length === 0 ? [UNTESTED_WARNING] : []),
      ...warnings,
    ].join('\n')
    return { answering, changes, verified }
  } catch (error) {
    await restoreResolver()
    throw error
  }
}

const UNTESTED_WARNING =
  'warning: only navstar’s own names were tested, because the host’s resolvers answered no sample name before.'
const FALLBACK_WARNING =
  'warning: systemd-resolved does not use FallbackDNS while navstar is set up. If this host depends on those servers, list them as DNS= in /etc/systemd/resolved.conf.'

/** Describes the lookup of navstar's names that fails on this host or from a container's position. */
export async function findLookupFailure(servers: readonly Ip[]): Promise<string | undefined> {
  const isCopiedByContainers = isWrittenByNavstar(await tryReadText(RESOLV_CONF_PATH))
  return (
    await verifyResolution(isCopiedByContainers ? servers : [], { resolvable: [], missing: [] })
  ).failure
}

/** Describes the fault if systemd-resolved has taken its servers from navstar's resolv.conf. */
async function findLoopThroughResolved(
  original: string,
  servers: readonly Ip[],
): Promise<string | undefined> {
  if (!isFromResolved(original)) return undefined
  const upstreams = parseResolvConf(await tryReadText(UPSTREAMS_PATH))
  if (!upstreams.some(({ address }) => servers.includes(address))) return undefined
  return 'systemd-resolved sends all queries to navstar, which sends them back'
}

/**
 * Routes navstar's zones, and the domains that have a `dns-upstream` rule, from systemd-resolved to
 * navstar. Does nothing on a host without systemd-resolved.
 *
 * @throws NavstarError `HOST_RESOLVER_REFUSED`
 */
async function routeOwnDomains(
  { dns, gossip }: TakeoverConfig,
  servers: readonly Ip[],
): Promise<void> {
  if (!isFromResolved(await readOriginalResolvConf()) && !(await isResolvedListening())) return
  const forwarded = (dns.upstreams ?? []).map(({ below }) => below).filter((each) => each !== '.')
  const own = dns.domain === undefined ? [] : [dns.domain]
  const domains = new Set([...listServedDomains(gossip.clusterId), ...own, ...forwarded])
  await routeDomains(servers, [...domains], own.map(searchDomainOf)).catch((cause: unknown) => {
    const attempt = 'route the zones of navstar in systemd-resolved'
    throw new NavstarError('HOST_RESOLVER_REFUSED', { attempt, cause })
  })
}

/** Returns the wall time at which navstar became the host's resolver, or undefined if it is not. */
export async function readTakeoverWallMs(): Promise<number | undefined> {
  return (await stat(MARKER_PATH).catch(ignoreError('ENOENT', 'EACCES')))?.mtimeMs
}

/** Returns true if the operator has made navstar the host's resolver. */
export function isTakenOver(): boolean {
  return existsSync(MARKER_PATH)
}

/**
 * Points resolv.conf at navstar again if another program overwrote the file, and updates its search
 * domains and the other files. If navstar's DNS server does not respond, restores the host's original name servers instead.
 *
 * @returns the changes that were made
 * @throws NavstarError `HOST_RESOLVER_REFUSED`
 */
export async function repairTakeover(config: TakeoverConfig): Promise<readonly FileChange[]> {
  if (!isTakenOver()) return []
  const text = await tryReadText(RESOLV_CONF_PATH)
  // First test the name servers that navstar wrote to resolv.conf; if one responds, they are
  // kept. They can differ from the configured addresses, for example if the configuration file
  // has become invalid since the daemon started.
  const named = isWrittenByNavstar(text)
    ? parseResolvConf(text.replace(/^ .*/gm, '')).slice(0, MAX_NAMESERVERS)
    : []
  const written = {
    listen: named.filter(({ address }) => !isResolvedStub(address)).map(formatEndpoint),
  }
  const isAnswered = (await probeNameservers(written)).length > 0
  const servers = isAnswered ? listNameservers(written) : await probeNameservers(config.dns)
  // Check again that navstar should still be the host's resolver. The test queries can take
  // seconds, and the operator may have run `navstar host resolver uninstall` in the meantime.
  if (!isTakenOver()) return []
  if (servers.length > 0) await routeOwnDomains(config, servers)
  // Plan only now, because systemd-resolved adds navstar's search domain to the original file.
  const changes =
    servers.length > 0
      ? await planTakeoverChanges(servers, config.dns)
      : (await planUndoChanges()).filter(({ path }) => path !== MARKER_PATH)
  if (!isTakenOver()) return []
  await applyChanges(changes)
  if (servers.length === 0) await removeResolvedLink()
  return changes
}

/**
 * Restores the original resolv.conf and removes the drop-ins and the link for systemd-resolved.
 *
 * @throws NavstarError `HOST_RESOLVER_REFUSED`
 */
export async function restoreResolver(): Promise<readonly FileChange[]> {
  const changes = await planUndoChanges()
  await applyChanges(changes)
  await removeResolvedLink()
  return changes
}

/**
 * Restores the host's original resolver configuration. Also removes the DNS listen addresses from
 * the host, unless navstar still responds on them.
 *
 * @throws NavstarError `HOST_RESOLVER_REFUSED`, `KERNEL_OPERATION_FAILED`, `KERNEL_READ_FAILED`
 */
export async function undoTakeover(dns: TakeoverOptions): Promise<TakeoverPlan> {
  const changes = await restoreResolver()
  const answering = await probeNameservers(dns)
  if (answering.length === 0) await removeResolverAddresses()
  return { answering, changes }
}

/** Returns true if this host resolves navstar's names, directly or through systemd-resolved. */
export async function isNavstarHostResolver(dns: TakeoverOptions): Promise<boolean> {
  const servers = listNameservers(dns)
  const isOurs = (address: Ip) => servers.includes(address)
  const named = parseResolvConf(await tryReadText(RESOLV_CONF_PATH)).map(({ address }) => address)
  if (!named.some(isResolvedStub)) return named.length > 0 && named.every(isOurs)
  if (await isResolvedRouted()) return true
  // The operator may have made navstar systemd-resolved's only upstream.
  const [first] = parseResolvConf(await tryReadText(UPSTREAMS_PATH))
  return first !== undefined && isOurs(first.address)
}

/** Returns the listen addresses on port 53, because resolv.conf cannot specify a port. */
function listNameservers({ listen }: TakeoverOptions): readonly Ip[] {
  return listen
    .flatMap((text) => parseEndpoint(text, DNS_PORT) ?? [])
    .filter(({ port }) => port === DNS_PORT)
    .flatMap(({ address }) => expandWildcard(address))
}

async function probeNameservers(dns: TakeoverOptions): Promise<readonly Ip[]> {
  const servers = listNameservers(dns)
  const answers = await Promise.all(servers.map(servesNavstarZones))
  return servers.filter((_, index) => answers[index]).slice(0, MAX_NAMESERVERS)
}

/** A change to a file. If `text` is absent, the file is removed or restored from its backup. */
export interface FileChange {
  readonly path: string
  readonly text?: string
}

const FILE_MODE = 0o644

/** Returns the files whose content must change for the host to use `servers`. */
async function planTakeoverChanges(
  servers: readonly Ip[],
  { domain }: TakeoverOptions,
): Promise<readonly FileChange[]> {
  const original = await readOriginalResolvConf()
  const plain = buildResolvConf(original, servers, await tryReadText(RESOLV_CONF_PATH))
  const [preferred] = domain !== undefined && (await isLlmnrEnabled()) ? servers : []
  const wanted = [
    ...DROP_INS.filter(({ isNeeded }) => isNeeded(original)).map(({ path, text }) => ({
      path,
      text: text(),
    })),
    {
      path: RESOLV_CONF_PATH,
      text: preferred === undefined ? plain : preferServerInDocker(plain, preferred),
    },
  ]
  const texts = await Promise.all(wanted.map(({ path }) => tryReadText(path)))
  // If resolv.conf bypasses systemd-resolved, that service may depend on the file for its servers.
  const isObsolete = !isFromResolved(original) && existsSync(RESOLVED_DROP_IN_PATH)
  return [
    ...(isObsolete ? [{ path: RESOLVED_DROP_IN_PATH }] : []),
    ...wanted.filter(({ text }, index) => text !== texts[index]),
  ]
}

/**
 * Returns the file changes that restore the host's original DNS resolver, in this order. First,
 * remove `/etc/resolv.conf.by-navstar`, which stops navstar from rewriting resolv.conf. Second,
 * restore resolv.conf. Third, remove navstar's drop-in files, so that programs such as
 * NetworkManager manage resolv.conf again.
 *
 * If dockerd needs an interim resolv.conf, the backup and the drop-in for systemd-resolved remain.
 */
async function planUndoChanges(): Promise<readonly FileChange[]> {
  const isOurs =
    isWrittenByNavstar(await tryReadText(RESOLV_CONF_PATH)) || (await exists(getBackupPath()))
  const dropIns = DROP_INS.map(({ path }) => path).filter((path) => existsSync(path))
  const mark = dropIns.filter((path) => path === MARKER_PATH)
  const paths = [...new Set([...mark, ...(isOurs ? [RESOLV_CONF_PATH] : []), ...dropIns])]
  const interim = await planInterimResolvConf()
  if (interim === undefined) return paths.map((path) => ({ path }))
  const isWritten = interim === (await tryReadText(RESOLV_CONF_PATH))
  return paths
    .filter((path) => path !== RESOLVED_DROP_IN_PATH && !(isWritten && path === RESOLV_CONF_PATH))
    .map((path) => (path === RESOLV_CONF_PATH ? { path, text: interim } : { path }))
}

/** Applies the changes in order. @throws NavstarError `HOST_RESOLVER_REFUSED` */
async function applyChanges(changes: readonly FileChange[]): Promise<void> {
  for (const { path, text } of changes) {
    try {
      if (path === RESOLV_CONF_PATH)
        await (text === undefined ? restoreResolvConf() : writeResolvConf(text))
      else await changeDropIn(path, text)
    } catch (cause) {
      throw new NavstarError('HOST_RESOLVER_REFUSED', { attempt: `change ${path}`, cause })
    }
  }
}

async function changeDropIn(path: string, text: string | undefined): Promise<void> {
  if (text === undefined) await rm(path)
  else {
    await mkdir(dirname(path), { recursive: true })
    await replaceFile(path, text, FILE_MODE)
  }
  const service = DROP_INS.find((each) => each.path === path)?.service
  if (service !== undefined) await execCommand('systemctl', ['try-reload-or-restart', service])
}

async function writeResolvConf(text: string): Promise<void> {
  if (!isWrittenByNavstar(await tryReadText(RESOLV_CONF_PATH))) await backUpResolvConf()
  await replaceFile(RESOLV_CONF_PATH, text, FILE_MODE).catch(overwriteIfMounted(text))
}

/**
 * Backs up resolv.conf as a hard link, which preserves the file or symlink with its owner and
 * timestamps. A bind-mounted file is copied instead.
 */
async function backUpResolvConf(): Promise<void> {
  if (!(await exists(RESOLV_CONF_PATH))) return rm(getBackupPath(), { force: true })
  const draft = `${getBackupPath()}.new`
  await rm(draft, { force: true })
  // If the copy fails too, its error is reported.
  await link(RESOLV_CONF_PATH, draft).catch(() => copyFile(RESOLV_CONF_PATH, draft))
  await rename(draft, getBackupPath())
}

async function restoreResolvConf(): Promise<void> {
  // Another program has written a newer resolv.conf, which makes the backup obsolete.
  if (!isWrittenByNavstar(await tryReadText(RESOLV_CONF_PATH))) return rm(getBackupPath())
  if (!(await exists(getBackupPath()))) return rm(RESOLV_CONF_PATH) // The host had no resolv.conf.
  const text = await tryReadText(getBackupPath())
  await rename(getBackupPath(), RESOLV_CONF_PATH).catch(overwriteIfMounted(text))
  await rm(getBackupPath(), { force: true })
}

/**
 * True if the path exists, even as a dangling symlink such as one to a stopped systemd-resolved.
 */
function exists(path: string): Promise<boolean> {
  return lstat(path).then(() => true, isMissing)
}

/** Returns false for ENOENT, and rethrows every other error. */
function isMissing(error: NodeJS.ErrnoException): false {
  if (error.code !== 'ENOENT') throw error
  return false
}

/**
 * Returns an error handler that overwrites resolv.conf in place if it cannot be replaced by a
 * rename. That happens in Docker containers, where the file is a bind mount. The file is truncated
 * only after the write, so readers never see it empty.
 */
function overwriteIfMounted(text: string): (error: NodeJS.ErrnoException) => Promise<void> {
  return async (error) => {
    if (error.code !== 'EBUSY') throw error
    const file = await open(RESOLV_CONF_PATH, 'r+')
    try {
      await file.write(text, 0)
      await file.truncate(Buffer.byteLength(text))
    } finally {
      await file.close()
    }
  }
}
