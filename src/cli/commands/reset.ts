/**
 * `navstar host reset` removes the kernel objects that a stopped daemon leaves in place. Each component
 * enumerates its own objects, so the command needs no saved list and can be repeated after a
 * failure.
 */

import { existsSync } from 'node:fs'
import { fetchApi } from '../../api/client.ts'
import { systemClock } from '../../base/clock.ts'
import { NavstarError, toNavstarError } from '../../base/errors.ts'
import { silentLog } from '../../base/log.ts'
import { Scope } from '../../base/scope.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { lockStateDirectory } from '../../daemon/state-lock.ts'
import { findDnsObjects, isNavstarHostResolver } from '../../dns/dns.ts'
import { findFirewallObjects } from '../../firewall/firewall.ts'
import { findIngressObjects } from '../../ingress/ingress.ts'
import { openNamespace } from '../../kernel/namespace.ts'
import { findOwnedTable, type OwnedObject } from '../../kernel/owned.ts'
import { findL4lbObjects } from '../../l4lb/l4lb.ts'
import { detectDcosNet, FLOW_TABLE } from '../../migration/migration.ts'
import { findFastPathPins, findOverlayObjects } from '../../overlay/overlay.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  loadLenientConfig,
  type ParsedArgs,
  printErrors,
  requireRoot,
} from '../command.ts'
import { previewThenApply, YES_FLAG } from '../confirm.ts'
import { keepContainerDns } from './resolver.ts'

const OPTION_NAMES = [
  'bpf-pin-directory',
  'namespace-directory',
  'state-directory',
  'admin-listen',
  'docker-host',
  'config',
]

export const resetCommand: CliCommand = {
  name: 'host reset',
  summary: 'Remove all of navstar’s kernel objects from this host',
  description: [
    'Lists what would be removed: VIPs of all dataplanes, overlay networks, rules in host firewalls, the DNS',
    'addresses, and a navstar-dns that the daemon started. Asks before it removes them.',
    '',
    'Stop the daemon first. Connections to VIPs may break, and containers on overlay networks lose their',
    'network. Files and sysctls are kept. Exits with 1 if something could not be removed; it is safe to retry.',
  ].join('\n'),
  flags: [
    YES_FLAG,
    {
      name: 'keep-container-dns',
      help: 'Forward the queries of running containers to the host’s resolvers until the next boot',
    },
    ...CONFIG_FLAGS.filter(({ name }) => OPTION_NAMES.includes(name)),
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  requireRoot('read the kernel’s tables')
  const { config, sources } = await loadLenientConfig(args)
  if (sources.file === undefined) console.error('No configuration file was read; using defaults.')
  return previewThenApply(args, (isWriting) => reset(config, args, isWriting))
}

/** Removes the kernel objects, or only lists them, and returns the exit code. @throws NavstarError `DAEMON_RUNNING` */
export async function reset(
  config: DaemonConfig,
  { switches }: ParsedArgs,
  isWriting: boolean,
  forEachObject: typeof forEachOwned = forEachOwned,
): Promise<number> {
  const scope = new Scope(console.error)
  try {
    if (isWriting) await excludeDaemon(config, scope)
    // Output is printed at the end, so that a closed pipe cannot abort the reset halfway.
    const lines: string[] = []
    const failures = await forEachObject(config, async ({ name, remove }) => {
      if (isWriting) await remove()
      lines.push(`${isWriting ? 'removed' : 'would remove'} ${name}`)
    })
    if (isWriting && switches.has('keep-container-dns') && !(await detectDcosNet()))
      lines.push(...(await keepContainerDns(config)))
    if (lines.length > 0) console.log(lines.join('\n'))
    else if (failures.length === 0) console.log('Nothing to remove.')
    // dcos-net answers at the same addresses.
    if ((await isNavstarHostResolver(config.dns)) && !(await detectDcosNet()))
      console.error(
        'warning: this host still uses navstar as its resolver. Run: navstar setup --undo',
      )
    return printErrors(failures)
  } finally {
    await scope.close()
  }
}

/**
 * Ensures that no daemon runs during `navstar host reset`, and throws `DAEMON_RUNNING` otherwise. It
 * locks the state directory, which also keeps a daemon from starting. It then checks that nothing
 * answers at the API's address, in case a daemon uses a different state directory.
 */
async function excludeDaemon({ gossip, api }: DaemonConfig, scope: Scope): Promise<void> {
  const { stateDirectory } = gossip
  try {
    if (existsSync(stateDirectory))
      await lockStateDirectory({ log: silentLog, scope }, stateDirectory)
    await fetchApi(api.listen, '/v1/navstar/status')
  } catch (error) {
    if (!(error instanceof NavstarError)) throw error
    if (error.code === 'ADMIN_UNREACHABLE') return
    throw new NavstarError('DAEMON_RUNNING', { attempt: 'reset', cause: error })
  }
  const cause = `it answers at ${api.listen}`
  throw new NavstarError('DAEMON_RUNNING', { attempt: 'reset', cause })
}

/**
 * Calls a callback for each kernel object that navstar created, in an order that is safe for
 * removal. A failure does not stop the iteration.
 *
 * @returns the errors from enumerating and from visiting the objects
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function forEachOwned(
  config: DaemonConfig,
  visit: (owned: OwnedObject) => Promise<void>,
): Promise<readonly NavstarError[]> {
  const failures: NavstarError[] = []
  const host = await openNamespace()
  const searches = [
    findFirewallObjects(host),
    findIngressObjects(host),
    findFastPathPins(config.l4lb.pinDirectory),
    ...(await findL4lbObjects(host, config.l4lb)),
    findOwnedTable(host, FLOW_TABLE),
    ...findOverlayObjects(host),
    ...findDnsObjects(host, config.gossip.stateDirectory, systemClock),
  ]
  for (const search of searches) {
    try {
      for await (const owned of search) {
        await visit(owned).catch((error) => failures.push(toNavstarError(error, owned.name)))
      }
    } catch (error) {
      failures.push(toNavstarError(error, 'search the kernel'))
    }
  }
  host.close()
  return failures
}
