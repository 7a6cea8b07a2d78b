/**
 * Two health checks. `navstar check` is a Nagios-style plugin that prints the daemon's own health
 * report on one line. `navstar host ready` also tests the node as a client would, by connecting to a VIP
 * and resolving a name; the installer uses it to verify an upgrade.
 */

import { Resolver } from 'node:dns/promises'
import type { HealthView } from '../../api/routes/health.ts'
import type { ReadinessView } from '../../api/routes/ready.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import type { VipSummary, VipsView } from '../../api/routes/vips.ts'
import { errorMessageOf, NavstarError } from '../../base/errors.ts'
import { probeTcpPort } from '../../base/net.ts'
import { escapeControls, formatCount, toSingleLine } from '../../base/text.ts'
import { evaluateCluster } from '../../model/cluster-health.ts'
import type { OverviewView } from '../../model/cluster-view.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import {
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { CLUSTER_FLAG, runViewCommand, VIEW_FLAGS } from '../watch.ts'

/**
 * The exit codes of a Nagios plugin.
 *
 * **Source:** Nagios Plugin Development Guidelines, "Plugin Return Codes"
 */
const EXIT_CODES = { ok: 0, warning: 1, critical: 2, unknown: 3 } as const
const WORST_FIRST = ['critical', 'warning', 'unknown'] as const

interface Verdict {
  readonly state: keyof typeof EXIT_CODES
  readonly message: string
}

interface ComponentVerdict extends Verdict {
  readonly name: string
}

export const checkCommand: CliCommand = {
  name: 'check',
  summary: 'Print the health on one line, with the exit codes of Nagios and dcos-check-runner',
  description: [
    'Exits with 0 OK, 1 WARNING, 2 CRITICAL, or 3 UNKNOWN, which includes wrong usage.',
    '',
    'Checks all components of this node, or only the one named by PART. The result is critical if the',
    'daemon does not respond.',
    '',
    'With --cluster, PART is services, nodes or causes. A service that is down is critical; any other',
    'problem is a warning. The result is unknown if the daemon does not respond or is still syncing.',
  ].join('\n'),
  operands: ['', 'PART'],
  flags: [{ ...CLUSTER_FLAG, help: 'Check the whole cluster' }, ...VIEW_FLAGS],
  run: runCheck,
  report: ({ message }) => {
    console.log(escapeControls(formatVerdict({ state: 'unknown', message })))
    return EXIT_CODES.unknown
  },
}

async function runCheck(args: ParsedArgs): Promise<number> {
  if (args.switches.has('watch'))
    return runViewCommand(args, { fetch: () => fetchVerdict(args), format: formatVerdict })
  const verdict = await fetchVerdict(args)
  printView(args, verdict, formatVerdict)
  return EXIT_CODES[verdict.state]
}

async function fetchVerdict(args: ParsedArgs): Promise<Verdict> {
  const isCluster = args.switches.has('cluster')
  const [name] = args.operands
  try {
    if (!isCluster)
      return combineVerdicts((await callDaemonApi<HealthView>(args, 'health')).parts, name)
    const view = await callDaemonApi<OverviewView>(args, 'cluster')
    if (!view.isComplete) return { state: 'unknown', message: 'this node is still syncing' }
    return combineVerdicts(evaluateCluster(view), name)
  } catch (error) {
    if (!(error instanceof NavstarError)) throw error
    const isDown = error.code === 'ADMIN_UNREACHABLE' && !isCluster
    return { state: isDown ? 'critical' : 'unknown', message: error.message }
  }
}

function combineVerdicts(
  parts: readonly ComponentVerdict[],
  selected: string | undefined,
): Verdict {
  const names = parts.map(({ name }) => name).join(', ')
  const shown =
    selected === undefined
      ? WORST_FIRST.flatMap((worst) => parts.filter(({ state }) => state === worst))
      : parts.filter(({ name }) => name === selected)
  const [first] = shown
  if (first)
    return {
      state: first.state,
      message: shown.map(({ name, message }) => `${name}: ${message}`).join('; '),
    }
  if (selected === undefined)
    return { state: 'ok', message: `checked ${formatCount(parts.length, 'part')}: ${names}` }
  return { state: 'unknown', message: `there is no part '${selected}', only ${names}` }
}

/**
 * Formats the Nagios status line. Any `|` in the message is replaced, because Nagios treats the
 * text after it as performance data.
 */
function formatVerdict({ state, message }: Verdict): string {
  return `NAVSTAR ${state.toUpperCase()}: ${toSingleLine(message).replaceAll('|', '/')}`
}

export const readyCommand: CliCommand = {
  name: 'host ready',
  summary: 'Test this node as a client: connect to a VIP, resolve a name',
  description: [
    'Prints one line per check: the /readyz checks, then task sources, cluster, a VIP and a name, if any.',
    'Exits with 1 if one fails. An upgrade is rolled back if a check that passed before it now fails.',
  ].join('\n'),
  flags: VIEW_FLAGS,
  run: runReady,
}

/**
 * The result of one check of `navstar host ready`. During an upgrade or rollback, the installer compares
 * this output between navstar versions, so a check's `name` must never change.
 */
interface Check {
  readonly name: string
  readonly isOk: boolean
  readonly detail?: string
}

/**
 * To test the load balancer, `navstar host ready` tries to connect to at most this many VIPs. The test
 * passes at the first success, because a single VIP may fail only because its backends are down.
 */
const MAX_PROBED_VIPS = 8
const TIMEOUT_MS = 1000

async function runReady(args: ParsedArgs): Promise<number> {
  const cells = ({ isOk, name, detail = '' }: Check) => [isOk ? 'ok' : 'failed', name, detail]
  return runViewCommand(args, {
    fetch: () => runChecks(args),
    format: (checks) => alignColumns(checks.map(cells)).join('\n'),
    isHealthy: (checks) => checks.every(({ isOk }) => isOk),
  })
}

async function runChecks(args: ParsedArgs): Promise<readonly Check[]> {
  const [parts, { dns, gossip, mesos, sources, problems }, { vips }] = await Promise.all([
    callDaemonApi<ReadinessView>(args, 'ready'),
    callDaemonApi<StatusView>(args, 'status'),
    callDaemonApi<VipsView>(args, 'vips'),
  ])
  return [
    { name: 'daemon', isOk: true },
    ...Object.entries(parts).map(([name, isOk]) => {
      const cause = problems.find(({ blocks }) => blocks === name)
      return { name, isOk, ...(cause && { detail: cause.message }) }
    }),
    ...[...mesos.sources, ...sources]
      .filter(({ state }) => state !== 'absent')
      .map(({ source, state, from }) => ({
        name: source,
        isOk: state === 'current',
        detail: from,
      })),
    ...clusterCheck(gossip, problems),
    ...(await vipCheck(vips)),
    ...(await dnsCheck(dns, vips.find(({ name }) => name)?.name ?? 'ready.spartan')),
  ]
}

function clusterCheck(
  { members: { alive }, isIsolated }: StatusView['gossip'],
  problems: StatusView['problems'],
): Check[] {
  const joinProblem = problems.find(({ code }) => code === 'NOT_JOINED')?.message
  if (joinProblem !== undefined) return [{ name: 'cluster', isOk: false, detail: joinProblem }]
  if (alive <= 1 && !isIsolated) return []
  return [{ name: 'cluster', isOk: !isIsolated, detail: `${formatCount(alive, 'node')} alive` }]
}

async function vipCheck(vips: readonly VipSummary[]): Promise<Check[]> {
  const tried = vips
    .filter(
      ({ protocol, backends }) => protocol === 'tcp' && backends.some((one) => one.weight > 0),
    )
    .slice(0, MAX_PROBED_VIPS)
  let last: Check[] = []
  for (const { name, address } of tried) {
    const endpoint = parseEndpoint(address)
    const result = endpoint && (await probeTcpPort(endpoint, TIMEOUT_MS))
    last = [{ name: 'vip', isOk: result === 'connected', detail: `${name ?? address}: ${result}` }]
    if (result === 'connected') break
  }
  return last
}

async function dnsCheck({ addresses }: StatusView['dns'], dnsName: string): Promise<Check[]> {
  if (addresses.length === 0) return []
  const resolver = new Resolver({ timeout: TIMEOUT_MS, tries: 2 })
  const listening = addresses.filter(({ state }) => state === 'listening')
  resolver.setServers(listening.map(({ address }) => address))
  try {
    // The error of the second query is reported.
    const [address] = await resolver.resolve4(dnsName).catch(() => resolver.resolve6(dnsName))
    return [{ name: 'name', isOk: true, detail: `${dnsName}: ${address}` }]
  } catch (error) {
    return [{ name: 'name', isOk: false, detail: errorMessageOf(error) }]
  }
}
