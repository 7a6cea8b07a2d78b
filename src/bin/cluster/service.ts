/** One service: `navstar backends NAME` and `navstar explain NAME`. */
import type { BackendRow, HistoryView, ServiceView } from '../../model/cluster-view.ts'
import { askDaemon, type Command, columns, type Given } from '../command.ts'
import { pathOf, READING_FLAGS, show } from '../reading.ts'
import { peakOf, sparkline } from './sparkline.ts'
import {
  backendsText,
  causeLines,
  eventLines,
  missingLines,
  numberText,
  section,
  sinceText,
  TRAFFIC_HEADS,
  table,
  trafficCells,
  trafficText,
} from './text.ts'

/** An hour in 45 bars, which fit 80 columns. */
const STEPS_PER_BAR = 8

/** `navstar backends`: all that the cluster knows of a service. */
export const backendsCommand: Command = {
  name: 'backends',
  summary: 'Show a service in the whole cluster: traffic, backends, clients, what changed',
  description: [
    'NAME is a service from navstar vips --cluster, or a unique prefix. Exits with 1 unless it is healthy.',
    'A dash means unknown. Nodes that did not answer are listed. Times are local.',
    '',
    'req/s     Requests: connection attempts or new UDP flows, over the last 10 to 20 seconds.',
    'conn/s    New connections: attempts that did not fail.',
    'fail/s    Failures: attempts that failed.',
    'open      Open connections.',
    'p50, p99  Connect time; only plane ebpf measures it.',
  ].join('\n'),
  operands: ['NAME'],
  flags: READING_FLAGS,
  run,
}

/** Prints why a service is healthy or not. @returns the exit code */
export function explainService(given: Given): Promise<number> {
  return show(given, { ask: () => askService(given), textOf: explanationText, isWell })
}

function run(given: Given): Promise<number> {
  const path = pathOf('cluster/history', { name: given.operands[0] })
  const ask = async () => {
    const [view, history] = await Promise.all([
      askService(given),
      askDaemon<HistoryView>(given, path),
    ])
    return { ...view, history }
  }
  return show(given, { ask, textOf: serviceText, isWell })
}

function askService(given: Given): Promise<ServiceView> {
  return askDaemon(given, pathOf('cluster/services/show', { name: given.operands[0] }))
}

function isWell({ service }: ServiceView): boolean {
  return service.health === 'healthy'
}

function serviceText({
  history,
  ...view
}: ServiceView & { readonly history: HistoryView }): string {
  const backends = view.backends.map((row) => [
    row.address,
    row.host,
    row.zone ?? '-',
    row.state,
    ...trafficCells(row.traffic),
    whyText(row),
  ])
  const clients = view.clients.map(({ host, zone = '-', traffic }) => [
    host,
    zone,
    ...trafficCells(traffic),
  ])
  return [
    ...headLines(view),
    ...missingLines([...view.missing, ...history.missing]),
    ...causeLines(view.causes),
    ...section(
      'Backends',
      table(['backend', 'host', 'zone', 'state', ...TRAFFIC_HEADS, 'why'], backends),
    ),
    ...section('Clients', table(['host', 'zone', ...TRAFFIC_HEADS], clients)),
    ...section('Last hour', historyLines(history)),
    ...section('Timeline', eventLines(view.events, view.service.id)),
  ].join('\n')
}

function explanationText(view: ServiceView): string {
  const backends = view.backends
    .filter(({ state }) => state !== 'in')
    .map((row) => [row.address, row.task, row.state, whyText(row)])
  return [
    ...headLines(view),
    ...missingLines(view.missing),
    ...causeLines(view.causes),
    ...(isWell(view) || view.causes.length > 0 ? [] : ['', 'No common cause was found.']),
    ...section(
      'Backends that take no new connections',
      table(['backend', 'task', 'state', 'why'], backends),
    ),
    ...section('Timeline', eventLines(view.events, view.service.id)),
  ].join('\n')
}

function headLines({ service, name = '', addresses, options, traffic }: ServiceView): string[] {
  const { id, health, why, sinceMs, backends } = service
  const rows = [
    ['name', name],
    ['addresses', addresses.join(', ')],
    ['options', options],
    ['backends', backendsText(backends)],
    ['traffic', trafficText(traffic)],
  ]
  return [
    `${id} is ${health}${why === undefined ? '' : `: ${why}`}${sinceText(sinceMs)}`,
    ...columns(rows.filter(([, text]) => text !== '')),
  ]
}

function whyText({ why, sinceMs }: BackendRow): string {
  return `${why}${sinceText(sinceMs)}`
}

function historyLines({
  requestsPerSecond,
  failuresPerSecond,
  p50Ms,
  p99Ms,
}: HistoryView): string[] {
  const series = {
    'req/s': requestsPerSecond,
    'fail/s': failuresPerSecond,
    'p50 ms': p50Ms,
    'p99 ms': p99Ms,
  }
  return columns(
    Object.entries(series).map(([head, values]) => [
      head,
      sparkline(values, STEPS_PER_BAR),
      `peak ${numberText(peakOf(values))}`,
    ]),
  )
}
