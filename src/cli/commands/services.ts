/**
 * Cluster-wide views of services. `navstar backends NAME` and `navstar explain NAME` show one
 * service; `navstar vips --cluster` and `navstar top` list many. The local daemon collects the
 * figures from all nodes, and the output names any node whose figures are missing.
 */

import { formatCount } from '../../base/text.ts'
import type {
  BackendRow,
  ServiceDetailsResponse,
  ServiceListResponse,
  TrafficHistoryResponse,
} from '../../model/cluster-view.ts'
import {
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printUsageError,
} from '../command.ts'
import {
  findMaxSampleValue,
  formatBackendCounts,
  formatClusterEvents,
  formatNonReportingNodes,
  formatNumber,
  formatRootCauses,
  formatSinceSuffix,
  formatSparkline,
  formatTable,
  formatTitledSection,
  formatTrafficSummary,
  formatTrafficTableCells,
  TRAFFIC_COLUMN_HEADINGS,
} from '../format.ts'
import {
  appendQueryString,
  getTerminalSize,
  isInteractiveTerminal,
  READ_ONLY_COMMAND_FLAGS,
  runFetchAndPrintCommand,
  truncateWithEllipsis,
} from '../watch.ts'

/**
 * The number of 10-second samples per sparkline bar. One hour then takes 45 bars, which fit into 80
 * columns.
 */
const STEPS_PER_BAR = 8

export const backendsCommand: CliCommand = {
  name: 'backends',
  summary: 'Show a service across the cluster: traffic, backends, clients and recent changes',
  description: [
    'NAME is a service from navstar vips --cluster, or a unique prefix. Exits with 1 unless it is healthy.',
    'A dash means unknown. Nodes that did not respond are listed. Times are local.',
    '',
    'att/s     Connection attempts or new UDP flows, over the last 10 to 20 seconds.',
    'conn/s    New connections: attempts that did not fail.',
    'fail/s    Failures: attempts that failed.',
    'open      Open connections.',
    'p50, p99  Connect time; only the ebpf dataplane measures it.',
  ].join('\n'),
  operands: ['NAME'],
  flags: READ_ONLY_COMMAND_FLAGS,
  run,
}

/** Prints a service's health with its likely causes, and returns the exit code. */
export function explainServiceHealth(args: ParsedArgs): Promise<number> {
  return runFetchAndPrintCommand(args, {
    fetch: () => fetchService(args),
    format: explanationText,
    isHealthy: isServiceHealthy,
  })
}

function run(args: ParsedArgs): Promise<number> {
  const path = appendQueryString('cluster/history', { name: args.operands[0] })
  const fetch = async () => {
    const [view, history] = await Promise.all([
      fetchService(args),
      callDaemonApi<TrafficHistoryResponse>(args, path),
    ])
    return { ...view, history }
  }
  return runFetchAndPrintCommand(args, {
    fetch: fetch,
    format: serviceText,
    isHealthy: isServiceHealthy,
  })
}

function fetchService(args: ParsedArgs): Promise<ServiceDetailsResponse> {
  return callDaemonApi(args, appendQueryString('cluster/services/show', { name: args.operands[0] }))
}

function isServiceHealthy({ service }: ServiceDetailsResponse): boolean {
  return service.health === 'healthy'
}

function serviceText({
  history,
  ...view
}: ServiceDetailsResponse & { readonly history: TrafficHistoryResponse }): string {
  const backends = view.backends.map((row) => [
    row.address,
    row.host,
    row.zone ?? '-',
    row.state,
    ...formatTrafficTableCells(row.traffic),
    formatReason(row),
  ])
  const clients = view.clients.map(({ host, zone = '-', traffic }) => [
    host,
    zone,
    ...formatTrafficTableCells(traffic),
  ])
  return [
    ...headLines(view),
    ...formatNonReportingNodes([...view.missing, ...history.missing]),
    ...formatRootCauses(view.causes),
    ...formatTitledSection(
      'Backends',
      formatTable(
        ['backend', 'host', 'zone', 'state', ...TRAFFIC_COLUMN_HEADINGS, 'reason'],
        backends,
      ),
    ),
    ...formatTitledSection(
      'Clients',
      formatTable(['host', 'zone', ...TRAFFIC_COLUMN_HEADINGS], clients),
    ),
    ...formatTitledSection('Last hour', historyLines(history)),
    ...formatTitledSection('Timeline', formatClusterEvents(view.events, view.service.id)),
  ].join('\n')
}

function explanationText(view: ServiceDetailsResponse): string {
  const backends = view.backends
    .filter(({ state }) => state !== 'active')
    .map((row) => [row.address, row.task, row.state, formatReason(row)])
  return [
    ...headLines(view),
    ...formatNonReportingNodes(view.missing),
    ...formatRootCauses(view.causes),
    ...(isServiceHealthy(view) || view.causes.length > 0 ? [] : ['', 'No common cause was found.']),
    ...formatTitledSection(
      'Backends that take no new connections',
      formatTable(['backend', 'task', 'state', 'reason'], backends),
    ),
    ...formatTitledSection('Timeline', formatClusterEvents(view.events, view.service.id)),
  ].join('\n')
}

function headLines({
  service,
  name = '',
  addresses,
  options,
  traffic,
}: ServiceDetailsResponse): string[] {
  const { id, health, reason, sinceMs, backends } = service
  const rows = [
    ['name', name],
    ['addresses', addresses.join(', ')],
    ['options', options],
    ['backends', formatBackendCounts(backends)],
    ['traffic', formatTrafficSummary(traffic)],
  ]
  return [
    `${id} is ${health}${reason === undefined ? '' : `: ${reason}`}${formatSinceSuffix(sinceMs)}`,
    ...alignColumns(rows.filter(([, text]) => text !== '')),
  ]
}

function formatReason({ reason, sinceMs }: BackendRow): string {
  return `${reason}${formatSinceSuffix(sinceMs)}`
}

function historyLines({
  attemptsPerSecond,
  failuresPerSecond,
  p50Ms,
  p99Ms,
}: TrafficHistoryResponse): string[] {
  const series = {
    'att/s': attemptsPerSecond,
    'fail/s': failuresPerSecond,
    'p50 ms': p50Ms,
    'p99 ms': p99Ms,
  }
  return alignColumns(
    Object.entries(series).map(([head, values]) => [
      head,
      formatSparkline(values, STEPS_PER_BAR),
      `peak ${formatNumber(findMaxSampleValue(values))}`,
    ]),
  )
}

/** The sort orders of `navstar top`. The first letter of each is its keyboard shortcut. */
const SORTS = ['attempts', 'failures', 'p99', 'health', 'name']
const HEADINGS = ['service', 'health', 'active', ...TRAFFIC_COLUMN_HEADINGS]
const ROWS_WITHOUT_SCREEN = 20
const MIN_NAME_WIDTH = 16

export const topServicesCommand: CliCommand = {
  name: 'top',
  summary: 'Watch the busiest, slowest or most failing services of the cluster',
  description: [
    'Fills the terminal and refreshes each second. The keys a, f, p, h and n sort; q quits. Without a',
    `terminal, or with --json, it prints the first ${ROWS_WITHOUT_SCREEN} once. WORD is part of a name, or the address of a`,
    'VIP, backend or host. navstar backends --help explains the columns.',
  ].join('\n'),
  operands: ['', 'WORD'],
  flags: [
    { name: 'sort', placeholder: SORTS.join('|'), help: 'The sort order', defaultText: 'attempts' },
    ...READ_ONLY_COMMAND_FLAGS,
  ],
  run: top,
}

/**
 * Prints the services that match the search term `word`, least healthy first. Returns the exit
 * code.
 */
export function showClusterServices(args: ParsedArgs, word: string | undefined): Promise<number> {
  return runFetchAndPrintCommand(args, {
    fetch: () =>
      callDaemonApi<ServiceListResponse>(
        args,
        appendQueryString('cluster/services', { q: word, sort: 'health' }),
      ),
    format: ({ total, services, missing }) => {
      const rows = services.map((row) => [
        ...serviceCells(row),
        `${row.reason ?? ''}${formatSinceSuffix(row.sinceMs)}`,
      ])
      return [
        totalText(total, word),
        ...formatNonReportingNodes(missing),
        ...formatTable([...HEADINGS, 'reason'], rows),
      ].join('\n')
    },
    isHealthy: ({ services }) => services.every(({ health }) => health === 'healthy'),
  })
}

async function top(args: ParsedArgs): Promise<number> {
  const [word] = args.operands
  let { sort = 'attempts' } = args.values
  if (sort === 'requests') sort = 'attempts' // Accept the sort order's former name.
  if (!SORTS.includes(sort)) return printUsageError(`--sort takes one of ${SORTS.join(', ')}.`)
  const isLive = isInteractiveTerminal() && !args.switches.has('json')
  const switches = isLive ? new Set(['watch']) : args.switches
  return runFetchAndPrintCommand(
    { ...args, switches },
    {
      fetch: () => {
        // The sort order `attempts` was called `requests` in the previous navstar release. Send the
        // old name, which both old and new daemons accept.
        const order = sort === 'attempts' ? 'requests' : sort
        const limit = String(isLive ? getTerminalSize().height : ROWS_WITHOUT_SCREEN)
        return callDaemonApi<ServiceListResponse>(
          args,
          appendQueryString('cluster/services', { q: word, sort: order, limit }),
        )
      },
      format: (view) =>
        topText(
          view,
          `${totalText(view.total, word)}, by ${sort}`,
          isLive ? getTerminalSize() : {},
        ),
      keys: {
        help: `sort: ${SORTS.map((name) => `${name[0]} ${name}`).join(', ')}`,
        press: (key) => {
          sort = SORTS.find((name) => name[0] === key) ?? sort
        },
      },
    },
  )
}

/** Formats the table of `navstar top`. Service names are truncated to fit the terminal's width. */
function topText(
  view: ServiceListResponse,
  title: string,
  { width = Infinity, height = Infinity },
): string {
  const rows = view.services.map(serviceCells)
  const withNames = (nameWidth: number) =>
    formatTable(
      HEADINGS,
      rows.map(([name = '', ...cells]) => [truncateWithEllipsis(name, nameWidth), ...cells]),
    )
  const spare = Math.max(0, width - (withNames(MIN_NAME_WIDTH)[0]?.length ?? 0))
  const head = [
    title,
    `all: ${formatTrafficSummary(view.traffic)}`,
    ...formatNonReportingNodes(view.missing),
  ]
  return [...head, '', ...withNames(MIN_NAME_WIDTH + spare)].slice(0, height).join('\n')
}

function totalText(total: number, word: string | undefined): string {
  return `${formatCount(total, 'service')}${word === undefined ? '' : ` matching ${word}`}`
}

function serviceCells({
  id,
  health,
  backends,
  traffic,
}: ServiceListResponse['services'][number]): string[] {
  const total = backends.active + backends.draining + backends.inactive
  return [id, health, `${backends.active}/${total}`, ...formatTrafficTableCells(traffic)]
}
