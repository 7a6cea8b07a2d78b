/**
 * `navstar services` lists and shows services. Each view combines the cluster's health and traffic
 * with what one node has programmed into its kernel, so that a difference between the two is stated
 * in one place. The output names any node whose figures are missing.
 */
import type { VipDetailsView, VipsView } from '../../api/routes/vips.ts'
import { NavstarError } from '../../base/errors.ts'
import { formatCount } from '../../base/text.ts'
import type {
  BackendRow,
  HistoryView,
  ServiceReport,
  ServicesView,
} from '../../model/cluster-view.ts'
import {
  alignColumns,
  type CliCommand,
  type CliGroup,
  callDaemonApi,
  type ParsedArgs,
} from '../command.ts'
import {
  findPeak,
  formatBackendCounts,
  formatBypasses,
  formatCauses,
  formatEvents,
  formatMissing,
  formatNumber,
  formatProblems,
  formatSection,
  formatSince,
  formatSparkline,
  formatTable,
  formatTraffic,
  TRAFFIC_HEADINGS,
  trafficCells,
} from '../format.ts'
import { formatCalls } from '../format-calls.ts'
import { NODE_FLAG, runViewCommand, VIEW_FLAGS, withQuery } from '../watch.ts'
import { drainBackendCommand, undrainBackendCommand } from './drain.ts'
import { formatPublications } from './ingress.ts'
import { formatFaults, formatVip } from './vip-details.ts'
import { waitCommand } from './wait.ts'

/**
 * The number of 10-second samples per sparkline bar. One hour then takes 45 bars, which fit into 80
 * columns.
 */
const STEPS_PER_BAR = 8

const FLAGS = [
  { ...NODE_FLAG, help: 'Compare with the kernel of another node, instead of this one' },
  ...VIEW_FLAGS,
]

const listServicesCommand: CliCommand = {
  name: 'services list',
  summary: 'List the services with their health and traffic, the worst first',
  description: [
    'WORD is part of a name, or the address of a VIP, backend or host. Exits with 1 if a service is not',
    'healthy, or if this node does not serve it correctly.',
  ].join('\n'),
  operands: ['', 'WORD'],
  flags: FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => fetchList(args),
      format: (view) => listText(view, args.operands[0]),
      isHealthy: ({ services, kernel }) =>
        services.every(({ health }) => health === 'healthy') && isServed(kernel),
    }),
}

const showServiceCommand: CliCommand = {
  name: 'services show',
  summary: 'Show a service’s health and its likely causes, backends, clients and recent changes',
  description: [
    'SERVICE is its id (web.marathon:80), a DNS name (web), its VIP, or its label (/web:80), each with or',
    'without the port. Exits with 1 unless the service is healthy and this node serves it.',
  ].join('\n'),
  operands: ['SERVICE'],
  flags: FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => fetchService(args),
      format: serviceText,
      isHealthy: ({ service, kernel }) => service.health === 'healthy' && isServed(kernel),
    }),
}

export const servicesGroup: CliGroup = {
  name: 'services',
  summary: 'List or show services with their health, backends and traffic; drain a backend',
  description: [
    'The figures cover the whole cluster. A dash means unknown. Times are local.',
    '',
    'att/s     Connection attempts or new UDP flows, over the last 10 to 20 seconds.',
    'conn/s    New connections: attempts that did not fail.',
    'fail/s    Failures: attempts that failed.',
    'open      Open connections.',
    'p50, p99  Connect time; only the ebpf dataplane measures it.',
  ].join('\n'),
  defaultCommand: listServicesCommand,
  commands: [
    listServicesCommand,
    showServiceCommand,
    waitCommand,
    drainBackendCommand,
    undrainBackendCommand,
  ],
}

interface ServiceList extends ServicesView {
  /** The listed services in the kernel of one node. */
  readonly kernel: VipsView
}

interface ServiceDetails extends ServiceReport {
  readonly history: HistoryView
  /** The service in the kernel of one node. Absent if that node has no VIP for it. */
  readonly kernel?: VipDetailsView | undefined
}

function isServed(kernel: VipsView | VipDetailsView | undefined): boolean {
  return kernel?.vips.every(({ state }) => state === 'served') ?? true
}

async function fetchList(args: ParsedArgs): Promise<ServiceList> {
  const [q] = args.operands
  const [list, kernel] = await Promise.all([
    callDaemonApi<ServicesView>(args, withQuery('cluster/services', { q, sort: 'health' })),
    callDaemonApi<VipsView>(args, withQuery('vips', { node: args.values['node'] })),
  ])
  const ids = new Set(list.services.map(({ id }) => id))
  const vips = kernel.vips.filter(({ service = '' }) => q === undefined || ids.has(service))
  return { ...list, kernel: { ...kernel, vips } }
}

function listText(
  { total, services, missing, kernel }: ServiceList,
  word: string | undefined,
): string {
  const vips = Map.groupBy(
    kernel.vips.filter(({ isPrevious }) => !isPrevious),
    ({ service }) => service,
  )
  const rows = services.map((row) => [
    ...formatServiceCells(row).toSpliced(1, 0, vips.get(row.id)?.[0]?.address ?? '-'),
    `${row.reason ?? ''}${formatSince(row.sinceMs)}`,
  ])
  const note = kernel.isComplete
    ? ''
    : ' (still syncing: a source of tasks or the cluster has not responded yet)'
  return [
    `${formatServiceTotal(total, word)}${note}`,
    ...formatMissing(missing),
    ...formatTable([...SERVICE_HEADINGS.toSpliced(1, 0, 'address'), 'reason'], rows),
    ...formatSection(`In the kernel (${kernel.dataplane})`, kernel.vips.flatMap(formatFaults)),
    ...formatProblems(kernel.problems),
  ].join('\n')
}

async function fetchService(args: ParsedArgs): Promise<ServiceDetails> {
  const get = <View>(path: string, name?: string, node?: string) =>
    callDaemonApi<View>(args, withQuery(path, { name, node }))
  const view = await get<ServiceReport>('cluster/services/show', args.operands[0])
  const { id } = view.service
  const [history, kernel] = await Promise.all([
    get<HistoryView>('cluster/history', id),
    get<VipDetailsView>('vips/show', id, args.values['node']).catch((error: unknown) => {
      if (error instanceof NavstarError && error.code === 'VIP_UNKNOWN') return undefined
      throw error
    }),
  ])
  return { ...view, history, kernel }
}

function serviceText({ history, kernel, ...view }: ServiceDetails): string {
  const backends = view.backends.map((row) => [
    row.address,
    row.task,
    row.host,
    row.zone ?? '-',
    row.state,
    ...trafficCells(row.traffic),
    formatReason(row),
  ])
  const clients = view.clients.map(({ host, zone = '-', traffic }) => [
    host,
    zone,
    ...trafficCells(traffic),
  ])
  return [
    ...headLines(view),
    ...formatMissing([...view.missing, ...history.missing]),
    ...formatCauses(view.causes),
    ...formatSection('Published', formatPublications(view.published)),
    ...formatSection('Clients that bypass the VIP', formatBypasses(view)),
    ...formatSection(
      'Backends',
      formatTable(
        ['backend', 'task', 'host', 'zone', 'state', ...TRAFFIC_HEADINGS, 'reason'],
        backends,
      ),
    ),
    ...formatCalls(view),
    ...formatSection('Clients', formatTable(['host', 'zone', ...TRAFFIC_HEADINGS], clients)),
    ...formatSection(
      'In the kernel',
      kernel === undefined
        ? ['the node has no VIP for this service']
        : formatVip(kernel).split('\n'),
    ),
    ...formatSection('Last hour', historyLines(history)),
    ...formatSection('Timeline', formatEvents(view.events, view.service.id)),
  ].join('\n')
}

function headLines({ service, name = '', addresses, options, traffic }: ServiceReport): string[] {
  const { id, health, reason, sinceMs, backends } = service
  const rows = [
    ['name', name],
    ['addresses', addresses.join(', ')],
    ['options', options],
    ['backends', formatBackendCounts(backends)],
    ['traffic', formatTraffic(traffic)],
  ]
  return [
    `${id} is ${health}${reason === undefined ? '' : `: ${reason}`}${formatSince(sinceMs)}`,
    ...alignColumns(rows.filter(([, text]) => text !== '')),
  ]
}

function formatReason({ reason, sinceMs }: BackendRow): string {
  return `${reason}${formatSince(sinceMs)}`
}

function historyLines({
  attemptsPerSecond,
  failuresPerSecond,
  p50Ms,
  p99Ms,
}: HistoryView): string[] {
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
      `peak ${formatNumber(findPeak(values))}`,
    ]),
  )
}

/** The column headings for {@link formatServiceCells}. */
export const SERVICE_HEADINGS: readonly string[] = [
  'service',
  'health',
  'active',
  ...TRAFFIC_HEADINGS,
]

export function formatServiceTotal(total: number, word: string | undefined): string {
  return `${formatCount(total, 'service')}${word === undefined ? '' : ` matching ${word}`}`
}

export function formatServiceCells({
  id,
  health,
  backends,
  traffic,
}: ServicesView['services'][number]): string[] {
  const total = backends.active + backends.draining + backends.inactive
  return [id, health, `${backends.active}/${total}`, ...trafficCells(traffic)]
}
