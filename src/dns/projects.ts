/**
 * Keeps the short names of Compose projects apart (ADR 46).
 *
 * - Each network of `navstar compose init` gets a resolv.conf that searches its project's domain, and
 *   a view in `navstar-dns`, which recognizes the network's containers by their address.
 * - Docker forwards the queries of other containers from the host's address. The server therefore
 *   withholds a cluster-wide short name where such a container may mean its own service by it.
 */
import { mkdir, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { timeToNextPeriodMs, Wakeup } from '../base/clock.ts'
import type { DaemonContext } from '../base/context.ts'
import type { CacheEntry } from '../base/entry-cache.ts'
import { fallBack } from '../base/errors.ts'
import { readOptionalFile, replaceFile } from '../base/files.ts'
import { runLoop, summarizeCauses } from '../base/health.ts'
import { syncRows, Table } from '../base/table.ts'
import { formatCidr } from '../model/cidr.ts'
import { isHostName, toDnsLabel } from '../model/dns-name.ts'
import {
  type Network,
  type NetworkName,
  PROJECTS_DIRECTORY,
  type ProjectSettings,
  projectResolvConfOf,
} from '../model/network.ts'
import type { DnsOptions } from './config.ts'
import { readSearchDomains } from './resolver/resolv-conf.ts'
import type { DnsConfigTable } from './server/sync.ts'

export interface ProjectSources {
  readonly networks?: Table<NetworkName, Network> | undefined
  /** The names of this host's containers outside the networks of projects, by project or network. */
  readonly localNames?: Table<string, readonly string[]> | undefined
  readonly zones: DnsConfigTable
}

/** A network of a project, with the search domains that follow the project's own. */
type ProjectNetwork = Network & {
  readonly project: ProjectSettings
  readonly search: readonly string[]
}

/** DHCP can change the host's search domains. */
const POLL_MS = 10_000
/** musl ignores a longer search line. */
const MAX_SEARCH_LENGTH = 240

/** Returns the entries for `navstar-dns`, and maintains them and the files until the scope closes. */
export async function serveProjects(
  ctx: Pick<DaemonContext, 'clock' | 'scope' | 'health' | 'stateDirectory'>,
  { domain, resolvConfPath }: DnsOptions,
  sources: ProjectSources,
): Promise<DnsConfigTable> {
  const { clock, scope, stateDirectory } = ctx
  const { networks, localNames } = sources
  const entries = new Table<string, CacheEntry>()
  if (domain === undefined) {
    entries.replace(new Map())
    return entries
  }
  let hostDomains = await readSearchDomains(resolvConfPath)
  const listNetworks = () => listProjectNetworks(networks, domain, hostDomains)
  const publish = (): void => {
    const scopes = [...(localNames?.snapshot.rows ?? [])].map(([key, names]) => ({
      table: 'scope',
      key,
      value: names.join(),
    }))
    const all = [...buildViews(listNetworks(), domain), ...scopes]
    // Without saved networks, the server keeps its views until the store or a peer has answered.
    const isLoading = networks?.snapshot.isComplete === false && networks.snapshot.rows.size === 0
    syncRows(
      entries,
      new Map(all.map((entry) => [`${entry.table} ${entry.key}`, entry])),
      !isLoading,
    )
  }
  const wakeup = new Wakeup()
  publish()
  if (localNames) scope.defer(localNames.onChange(publish))
  ctx.health.watch('SHORT_NAME_AMBIGUOUS', () => summarizeCauses(findAmbiguities(sources, domain)))
  if (networks === undefined) return entries
  scope.defer(networks.onChange(() => wakeup.wake()))
  const pause = async (signal: AbortSignal) => {
    const limit = { clock, timeoutMs: timeToNextPeriodMs(clock, POLL_MS) }
    await wakeup.wait({ signal, ...(listNetworks().length > 0 && { limit }) })
  }
  runLoop(ctx, { code: 'PROJECT_FILES_FAILED', pause }, async () => {
    hostDomains = await readSearchDomains(resolvConfPath)
    publish()
    const files = listNetworks().map(
      (each) => [projectResolvConfOf(each.name), formatResolvConf(each, domain)] as const,
    )
    await syncFiles(stateDirectory, new Map(files), networks.snapshot.isComplete)
  })
  return entries
}

function listProjectNetworks(
  networks: ProjectSources['networks'],
  domain: string,
  hostDomains: readonly string[],
): readonly ProjectNetwork[] {
  const outside = hostDomains.filter(
    (each) => isHostName(each) && !`.${each}`.endsWith(`.${domain}`),
  )
  return [...(networks?.snapshot.rows.values() ?? [])].flatMap((network) => {
    const { project, isInternal } = network
    if (project === undefined) return []
    const all = project.search ?? (isInternal ? [] : outside)
    const fits = (_: string, at: number) =>
      [project.name, domain, ...all.slice(0, at + 1)].join(' ').length <= MAX_SEARCH_LENGTH
    return { ...network, project, search: all.filter(fits) }
  })
}

/** **Source:** `native/dns/src/views.rs` */
function buildViews(networks: readonly ProjectNetwork[], domain: string): readonly CacheEntry[] {
  const byProject = Map.groupBy(networks, ({ project }) => project.name)
  return networks.flatMap(({ project, search, ranges, isInternal }) => {
    const names = new Set(byProject.get(project.name)?.flatMap((each) => each.project.names))
    const mode = project.ownDns || isInternal ? 'refuse' : 'forward'
    const value = `${project.name}.${domain} ${mode} ${search} ${[...names]}`.toLowerCase()
    return ranges.map(({ cidr }) => ({ table: 'view', key: formatCidr(cidr), value }))
  })
}

/**
 * Docker's resolver stays in the path, so that a container finds its neighbours while the daemon is
 * down. With Docker's `ndots:0`, it would answer first, and a local replica would hide the others.
 */
function formatResolvConf({ project, search }: ProjectNetwork, domain: string): string {
  const options = (project.options ?? []).filter((each) => each !== 'ndots:0')
  return [
    `# Written by navstar for the Compose project ${project.name}.`,
    'nameserver 127.0.0.11',
    ['search', `${project.name}.${domain}`, ...search].join(' '),
    ...(options.length > 0 ? [['options', ...options].join(' ')] : []),
    '',
  ].join('\n')
}

/** A running container keeps the file that it has mounted, as it does with Docker's own. */
async function syncFiles(root: string, files: ReadonlyMap<string, string>, mayRemove: boolean) {
  const directory = join(root, PROJECTS_DIRECTORY)
  if (files.size > 0) await mkdir(directory, { recursive: true })
  for (const [name, text] of files) {
    const path = join(root, name)
    if ((await readOptionalFile(path)) !== text) await replaceFile(path, text, 0o644)
  }
  for (const name of mayRemove ? await readdir(directory).catch(fallBack([], 'ENOENT')) : [])
    if (!files.has(join(PROJECTS_DIRECTORY, name))) await rm(join(directory, name))
}

/** Describes the short names that the server withholds. **Source:** `is_ambiguous` in `short_names.rs` */
function findAmbiguities({ localNames, zones }: ProjectSources, domain: string): readonly string[] {
  const { rows } = zones.snapshot
  return [...(localNames?.snapshot.rows ?? [])].flatMap(([scope, names]) =>
    names.flatMap((name) => {
      const [, data = ''] = rows.get(`record ${name}.${domain} CNAME`)?.value.split(/[ ,]/) ?? []
      const target = Buffer.from(data, 'base64')
      const at = 1 + (target[0] ?? 0)
      const owner = target.toString('latin1', at + 1, at + 1 + (target[at] ?? 0))
      if (owner === '' || owner === toDnsLabel(scope)) return []
      return `${name} would lead to ${name}.${owner}, but ${scope} has its own ${name}`
    }),
  )
}
