/**
 * `navstar host dataplane` shows the active dataplane. `navstar host plan` prints the kernel changes
 * that are still pending. It gets them from the running daemon or, if there is none, from a dry run
 * in this process.
 */

import { Registry } from 'prom-client'
import { fetchApi } from '../../api/client.ts'
import type { DataplaneView } from '../../api/routes/dataplane.ts'
import { formatCodedError, type KernelPlan } from '../../api/routes/plan.ts'
import { systemClock } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { withHealth } from '../../base/health.ts'
import { silentLog } from '../../base/log.ts'
import { systemRandom } from '../../base/random.ts'
import { Scope } from '../../base/scope.ts'
import { toHostOptions } from '../../config/addresses.ts'
import { type DaemonConfig, toDiscoveryOptions } from '../../config/config.ts'
import { startDiscovery } from '../../discovery/discovery.ts'
import { readRangesInUse } from '../../host/host.ts'
import { readOwnLinks } from '../../kernel/host-links.ts'
import { formatDesiredRuleset } from '../../kernel/namespace.ts'
import {
  dryRunBackends,
  readReserved,
  selectDataplane,
  watchTaskBackends,
} from '../../l4lb/l4lb.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  callDaemonApi,
  JSON_FLAG,
  loadApiAddress,
  loadNodeConfig,
  type ParsedArgs,
  requireRoot,
} from '../command.ts'
import { NODE_FLAG, runViewCommand, VIEW_FLAGS, WATCH_FLAG, withQuery } from '../watch.ts'

export const dataplaneCommand: CliCommand = {
  name: 'host dataplane',
  summary: 'Show which dataplane serves VIPs and why',
  description:
    'The daemon chooses it at its start. To change it, drain the host and set the option dataplane.',
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => callDaemonApi<DataplaneView>(args, 'dataplane'),
      format: formatDataplanes,
    }),
}

function formatDataplanes({ kind, reason, dataplanes }: DataplaneView): string {
  const head = `dataplane ${kind}: ${reason}`
  return [head, ...dataplanes.flatMap(formatDataplane)].join('\n')
}

const STATES: Readonly<Record<string, string>> = {
  serves: 'serves',
  usable: 'works, not chosen',
  unusable: 'does not work',
}

function formatDataplane({ kind, state, reason }: DataplaneView['dataplanes'][number]) {
  return [`${kind}: ${STATES[state] ?? state}`, `  ${reason}`]
}

export const planCommand: CliCommand = {
  name: 'host plan',
  summary: 'Print the nftables rules, the desired services and pending changes; change nothing',
  description: [
    'If a daemon is running, shows its plan, which is normally empty. Otherwise reads the Mesos agent',
    'and the kernel once, without any knowledge of other nodes. Exits with 1 if',
    'changes are pending.',
  ].join('\n'),
  flags: [
    JSON_FLAG,
    WATCH_FLAG,
    NODE_FLAG,
    { name: 'local', help: 'Bypass the daemon and plan only for this node’s tasks' },
    ...CONFIG_FLAGS,
  ],
  run: runPlan,
}

async function runPlan(args: ParsedArgs): Promise<number> {
  return runViewCommand(args, {
    fetch: () => loadPlan(args),
    format: formatPlan,
    isHealthy: ({ operations }) => operations.length === 0,
  })
}

async function loadPlan(args: ParsedArgs): Promise<KernelPlan> {
  const { node } = args.values
  if (node !== undefined) return callDaemonApi(args, withQuery('plan', { node }))
  const asked = args.switches.has('local')
    ? undefined
    : await fetchDaemonPlan(await loadApiAddress(args))
  return asked ?? computeLocalPlan(await loadNodeConfig(args))
}

/**
 * Returns the kernel changes that are not applied yet (`navstar host plan`). They come from the running
 * daemon or, if there is none, from a dry run in this process.
 */
export async function loadKernelPlan(config: DaemonConfig): Promise<KernelPlan> {
  return (await fetchDaemonPlan(config.api.listen)) ?? computeLocalPlan(config)
}

/**
 * Asks the daemon for the kernel changes that it has not applied yet. Returns undefined if no
 * daemon is running.
 */
async function fetchDaemonPlan(address: string): Promise<KernelPlan | undefined> {
  try {
    return await fetchApi<KernelPlan>(address, '/v1/navstar/plan')
  } catch (error) {
    const isAbsent =
      error instanceof NavstarError && ['ADMIN_UNREACHABLE', 'ADMIN_NOT_FOUND'].includes(error.code)
    if (isAbsent) return undefined
    throw error
  }
}

async function computeLocalPlan(config: DaemonConfig): Promise<KernelPlan> {
  requireRoot('read the kernel’s tables')
  const failed = Promise.withResolvers<never>()
  const scope = new Scope((error) => failed.reject(error))
  try {
    const ctx = { clock: systemClock, random: systemRandom, log: silentLog, scope }
    return await Promise.race([dryRun(ctx, config), failed.promise])
  } finally {
    await scope.close()
  }
}

const POLL_MS = 10

/**
 * Computes the kernel changes that a daemon would make at startup, without applying them. It reads
 * the local tasks and the kernel once, and has no information about other nodes.
 *
 * @throws NavstarError if a task source or the kernel cannot be read
 */
async function dryRun(
  ctx: Pick<DaemonContext, 'clock' | 'random' | 'log' | 'scope'>,
  config: DaemonConfig,
): Promise<KernelPlan> {
  const { choice } = await selectDataplane(config.l4lb, config.gossip)
  const { kind, reason } = choice
  const { clock, random, log, scope } = ctx
  const { stateDirectory } = config.gossip
  // Drop the Mesos masters from the options, because a dry run reads only this node's tasks.
  const { masters: _, ...agentOptions } = config.mesos
  const { tasks, nodeIp, sources } = await startDiscovery(
    withHealth({ clock, random, log, scope, stateDirectory, registry: new Registry() }),
    { ...toDiscoveryOptions({ ...config, mesos: agentOptions }), readLinks: readOwnLinks },
  )
  do {
    await clock.sleep(POLL_MS, { signal: scope.signal })
    for (const { status } of sources) if (status.state === 'stale') throw status.error
  } while (!sources.every((source) => source.tasks.snapshot.isComplete))
  const options = {
    ...config.l4lb,
    rangesInUse: await readRangesInUse(toHostOptions(config), nodeIp()),
  }
  const [{ port }, links] = [config.gossip.listen, await readOwnLinks(nodeIp())]
  const { policy: rules } = await readReserved(options, port, links)
  const taskBackends = watchTaskBackends(ctx, {}, { tasks, policy: rules })
  const plan = await dryRunBackends(kind, {
    options,
    rules,
    nodeIp,
    records: taskBackends.records.snapshot.rows.values(),
  })
  const texts = [...taskBackends.problems(), ...plan.problems].map(formatCodedError)
  return { dataplane: { kind, reason }, ruleset: formatDesiredRuleset(), ...plan, problems: texts }
}

function formatPlan({ dataplane, ruleset, desired, operations, problems }: KernelPlan): string {
  return [
    `dataplane ${dataplane.kind}: ${dataplane.reason}`,
    '',
    ...(ruleset ? [ruleset] : []),
    section('desired', desired),
    section('operations', operations),
    ...(problems.length > 0 ? [section('problems', problems)] : []),
  ].join('\n')
}

function section(title: string, lines: readonly string[]): string {
  const shown = lines.length > 0 ? lines : ['none']
  return `${title} (${lines.length})\n${shown.map((line) => `  ${line}`).join('\n')}\n`
}
