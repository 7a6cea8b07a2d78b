/**
 * `navstar host resolver` makes navstar the host's resolver by editing `/etc/resolv.conf` and related
 * files, or restores them. It also finds the containers that need a restart afterwards.
 */
import { readFile } from 'node:fs/promises'
import { fetchApi } from '../../api/client.ts'
import { errorMessageOf, fallBack } from '../../base/errors.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { type ResolverUsers, readResolverUsers } from '../../discovery/discovery.ts'
import { RESOLVER_IPS } from '../../dns/config.ts'
import {
  FINISH_UNDO_COMMAND,
  type FileChange,
  findLookupFailure,
  forwardFormerClients,
  isDockerdBypassing,
  isNavstarHostResolver,
  isTakenOver,
  listResolverEndpoints,
  parseResolvConf,
  planInterimResolvConf,
  planTakeover,
  readTakeoverWallMs,
  repairDnsServer,
  repairTakeover,
  takeOver,
  undoTakeover,
} from '../../dns/dns.ts'
import { restoreResolverAcceptRules } from '../../firewall/firewall.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import {
  type CliCommand,
  type CliGroup,
  CONFIG_FLAGS,
  loadConfig,
  loadLenientConfig,
  type ParsedArgs,
  requireRoot,
} from '../command.ts'
import { previewThenApply, YES_FLAG } from '../confirm.ts'

const FLAGS = CONFIG_FLAGS.filter(({ name }) =>
  ['dns-listen', 'state-directory', 'config'].includes(name),
)

const showResolverCommand: CliCommand = {
  name: 'host resolver show',
  summary: 'Show the changes that would make navstar this host’s resolver',
  description: [
    'They concern /etc/resolv.conf, and drop-ins that stop systemd-resolved, NetworkManager or dhclient from',
    'bypassing navstar or overwriting that file.',
  ].join('\n'),
  flags: FLAGS,
  run: async (args) => show(await loadConfig(args)),
}

export const resolverGroup: CliGroup = {
  name: 'host resolver',
  summary: 'Make navstar this host’s resolver, or undo that',
  defaultCommand: showResolverCommand,
  commands: [
    showResolverCommand,
    {
      name: 'host resolver install',
      summary: 'Make navstar this host’s resolver',
      description:
        'Verifies its result. If that fails, it restores the host’s own resolvers and exits with 1.',
      flags: [YES_FLAG, ...FLAGS],
      run: async (args) => {
        const config = await loadConfig(args)
        return previewThenApply(args, (isWriting) => (isWriting ? install(config) : show(config)))
      },
    },
    {
      name: 'host resolver uninstall',
      summary: 'Restore the previous resolver configuration',
      flags: FLAGS,
      run: async (args) => uninstall(await loadConfig(args)),
    },
    {
      name: 'host resolver check',
      summary: 'Exit with 1 unless this host uses navstar as its resolver and navstar responds',
      flags: FLAGS,
      run: async (args) => check(await loadConfig(args)),
    },
    {
      name: 'host resolver repair',
      summary: 'Use navstar while it responds, and the host’s own resolvers otherwise',
      description:
        'The package runs this every minute, so the host can still resolve names if navstar fails.',
      flags: FLAGS,
      run: repair,
    },
  ],
}

async function install(config: DaemonConfig): Promise<number> {
  const { answering, changes, verified } = await takeOver(config)
  return printLines(
    ...changes.map(describeAppliedChange),
    `This host uses navstar at ${answering.join(', ')}.`,
    verified,
    ...(await describeContainersAfterSetup(config)),
  )
}

async function uninstall(config: DaemonConfig): Promise<number> {
  requireRoot('restore the resolver')
  const containers = await describeContainersAfterRemoval(config)
  const { answering, changes } = await undoTakeover(config.dns)
  return printLines(
    ...changes.map(describeAppliedChange),
    answering.length > 0
      ? 'This host uses its own resolvers. navstar still responds to direct queries.'
      : 'This host uses its own resolvers.',
    ...containers,
  )
}

async function check({ dns }: DaemonConfig): Promise<number> {
  const isPointed = await isNavstarHostResolver(dns)
  const answering = isPointed ? (await planTakeover(dns)).answering : []
  const failure =
    answering.length > 0 ? await findLookupFailure(answering) : 'its DNS server does not respond'
  const usage = failure === undefined ? 'uses navstar' : `uses navstar, but ${failure}`
  printLines(`This host ${isPointed ? usage : 'does not use navstar'}.`)
  if (isPointed && (await isDockerdBypassing())) printLines(...DOCKERD_RESTART_ADVICE)
  return failure === undefined ? 0 : 1
}

async function show({ dns }: DaemonConfig): Promise<number> {
  const { answering, changes } = await planTakeover(dns)
  const head = answering.length > 0 ? [] : ['navstar is not responding. If it did:', '']
  if (changes.length === 0) return printLines('Nothing to change: this host uses navstar.')
  return printLines(...head, ...changes.map(formatFileChange))
}

/**
 * Implements `navstar host resolver repair`, which runs every minute. It points resolv.conf at navstar
 * while navstar answers DNS queries, and at the host's original resolvers otherwise. An invalid
 * configuration file is tolerated, because the daemon may still be running with an older one.
 */
async function repair(args: ParsedArgs): Promise<number> {
  if (!isTakenOver()) return 0
  requireRoot('repair the resolver')
  const { config } = await loadLenientConfig(args)
  // If this repair fails, the next step still falls back to the host's own resolvers.
  await repairWithoutDaemon(config).catch((error) =>
    console.error(`warning: ${errorMessageOf(error)}`),
  )
  for (const change of await repairTakeover(config)) console.log(describeAppliedChange(change))
  return 0
}

/** While the daemon is down, keeps `navstar-dns` reachable and its upstreams current. */
async function repairWithoutDaemon({ api, dns, gossip }: DaemonConfig): Promise<void> {
  const isDaemonDown = await fetchApi(api.listen, '/v1/navstar/status').then(
    () => false,
    ({ code }: NodeJS.ErrnoException) => code === 'ADMIN_UNREACHABLE',
  )
  if (!isDaemonDown) return
  const server = await repairDnsServer(dns, gossip.stateDirectory)
  if (server === undefined) return
  if (server.isTableRestored) console.log('restored table inet navstar-dns')
  for (const firewall of await restoreResolverAcceptRules(listResolverEndpoints(dns).untracked))
    console.log(`restored the rules for DNS in ${firewall}`)
}

/** Returns the line that reports a change to a resolver file. */
export function describeAppliedChange({ path, text }: FileChange): string {
  return `${text === undefined ? 'reverted' : 'wrote'} ${path}`
}

function printLines(...lines: readonly string[]): number {
  console.log(lines.join('\n'))
  return 0
}

/**
 * Formats a planned change to a resolver file such as resolv.conf: its path, then its new content.
 */
export function formatFileChange({ path, text = '' }: FileChange): string {
  return `${path}:\n${text.replaceAll(/^(?=.)/gm, '    ')}`
}

type ContainerAdviceConfig = Pick<DaemonConfig, 'dns' | 'docker'>

/** Docker's embedded DNS server. It forwards to the host's name servers as of the container's start. */
const DOCKER_EMBEDDED_DNS = '127.0.0.11'

const DOCKERD_RESTART_ADVICE = [
  'Containers on Docker’s default bridge, even new ones, resolve navstar’s names only after a restart of dockerd:',
  '  systemctl restart docker',
] as const

const FINISH_UNDO_ADVICE = [
  'The running dockerd would give 8.8.8.8 to new containers, so /etc/resolv.conf is an interim file. To restore the original:',
  `  ${FINISH_UNDO_COMMAND}`,
] as const

/**
 * Returns the advice for containers that will not use navstar although the host does. In a
 * preview, it shows what to expect.
 */
export function describeContainersAfterSetup(
  config: ContainerAdviceConfig,
): Promise<readonly string[]> {
  return describeDocker(config, async ({ containers, detachedNetworks }) => {
    const users = await findContainersUsingNavstar(config, containers)
    const stale = containers.filter((each) => !users.includes(each)).map(({ name }) => name)
    const advice = 'These containers need a restart to resolve navstar’s names:'
    return [
      ...((await isDockerdBypassing()) ? DOCKERD_RESTART_ADVICE : []),
      ...(stale.length > 0 ? [advice, `  docker restart ${stale.join(' ')}`] : []),
      ...detachedNetworks.map(
        ({ name, driver }) =>
          `warning: containers on the ${driver} network ${name} cannot reach this host. With Docker before 28, they resolve no outside names after their next start, unless you give them a name server with --dns.`,
      ),
    ]
  })
}

/** Returns the advice for containers that still use navstar. Call it before the removal. */
export async function describeContainersAfterRemoval(
  config: ContainerAdviceConfig,
): Promise<readonly string[]> {
  const lines = await describeDocker(config, async ({ containers }) => {
    const names = (await findContainersUsingNavstar(config, containers)).map(({ name }) => name)
    const advice =
      'These containers still query navstar, and need a restart to resolve names without it:'
    return names.length > 0 ? [advice, `  docker restart ${names.join(' ')}`] : []
  })
  return (await planInterimResolvConf()) === undefined ? lines : [...lines, ...FINISH_UNDO_ADVICE]
}

/**
 * Keeps DNS working for the running containers that query navstar's addresses, once those are gone.
 * Returns the lines to print. A failure is only a warning, so that it does not stop a removal.
 */
export function keepContainerDns(config: ContainerAdviceConfig): Promise<readonly string[]> {
  return describeDocker(config, async ({ containers }) => {
    const names: string[] = []
    for (const { name, resolvConfPath } of containers) {
      const text = await readFile(resolvConfPath, 'utf8').catch(fallBack('', 'ENOENT', 'EACCES'))
      // From version 26 on, Docker lists the servers behind its own resolver in a comment.
      const isUnknown = text.includes(DOCKER_EMBEDDED_DNS) && !text.includes('ExtServers')
      if (isUnknown || RESOLVER_IPS.some((address) => text.includes(address))) names.push(name)
    }
    const command = names.length > 0 && (await forwardFormerClients(config.dns))
    if (!command) return []
    return [
      'Running containers keep DNS through a rule that lasts until the next boot. To remove it sooner:',
      `  docker restart ${names.join(' ')} && ${command}`,
    ]
  })
}

async function describeDocker(
  { docker }: ContainerAdviceConfig,
  describe: (users: ResolverUsers) => Promise<readonly string[]>,
): Promise<readonly string[]> {
  try {
    return docker === undefined ? [] : await describe(await readResolverUsers(docker))
  } catch (error) {
    if (['ENOENT', 'ECONNREFUSED'].includes((error as NodeJS.ErrnoException).code ?? '')) return []
    return [`warning: cannot list the containers that need a restart: ${errorMessageOf(error)}`]
  }
}

async function findContainersUsingNavstar(
  { dns }: ContainerAdviceConfig,
  containers: ResolverUsers['containers'],
): Promise<ResolverUsers['containers']> {
  const takeoverWallMs = (await readTakeoverWallMs()) ?? Number.POSITIVE_INFINITY
  const listen = dns.listen.flatMap((text) => parseEndpoint(text, 0)?.address ?? [])
  const own = [...RESOLVER_IPS, ...listen]
  const users = []
  for (const container of containers) {
    const text = await readFile(container.resolvConfPath, 'utf8').catch(
      fallBack('', 'ENOENT', 'EACCES'),
    )
    const servers = parseResolvConf(text).map(({ address }) => address)
    const isIndirect = servers.every((address) => address === DOCKER_EMBEDDED_DNS)
    const isUser = isIndirect
      ? container.startedWallMs > takeoverWallMs
      : servers.some((address) => own.includes(address))
    if (isUser) users.push(container)
  }
  return users
}
