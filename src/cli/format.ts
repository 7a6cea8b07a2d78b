/**
 * Text formatting shared by the CLI commands that show the whole cluster: numbers, times, tables,
 * root causes of failures, events and sparklines. An unknown value is printed as `-`, never as
 * zero.
 */
import type { UserFacingError } from '../base/errors.ts'
import { formatCount, formatList, toSingleLine } from '../base/text.ts'
import type {
  ClusterEvent,
  MissingNode,
  RootCause,
  ServiceRow,
  TrafficStats,
} from '../model/cluster-view.ts'
import { BYPASS_HINT } from '../model/cluster-view.ts'
import { alignColumns } from './command.ts'

/** The column headings for {@link trafficCells}. */
export const TRAFFIC_HEADINGS: readonly string[] = [
  'att/s',
  'conn/s',
  'fail/s',
  'open',
  'p50 ms',
  'p99 ms',
]

const MAX_LISTED_HOSTS = 10
const MAX_EVENTS = 10

/** Rounds for display, e.g. `0.042`, `1.5` or `1234`. A non-zero value never becomes `0`. */
export function formatNumber(value: number | undefined): string {
  if (value === undefined) return '-'
  return String(value >= 10 ? Math.round(value) : Number(value.toPrecision(2)))
}

/** Formats local time as `14:02:07` for today, and as `Jan 31 14:02:07` for other days. */
export function formatTime(wallMs: number | undefined): string {
  if (wallMs === undefined) return '-'
  const date = new Date(wallMs)
  const [day, time] = [date.toDateString(), date.toTimeString().slice(0, 8)]
  return day === new Date().toDateString() ? time : `${day.slice(4, 10)} ${time}`
}

/** Returns a suffix such as ` (since 14:02:07)`, or an empty string if the time is unknown. */
export function formatSince(sinceMs: number | undefined): string {
  return sinceMs === undefined ? '' : ` (since ${formatTime(sinceMs)})`
}

/** Formats traffic figures as table cells, in the order of {@link TRAFFIC_HEADINGS}. */
export function trafficCells(traffic: TrafficStats): string[] {
  const { attemptsPerSecond, connectionsPerSecond, failuresPerSecond } = traffic
  const rates = [attemptsPerSecond, connectionsPerSecond, failuresPerSecond]
  return [...rates, traffic.openConnections, traffic.p50Ms, traffic.p99Ms].map(formatNumber)
}

/** Formats traffic figures on one line, with their units. */
export function formatTraffic(traffic: TrafficStats): string {
  const [requests, connections, failures, open, p50, p99] = trafficCells(traffic)
  return `${requests} att/s, ${connections} conn/s, ${failures} fail/s, ${open} open, p50 ${p50} ms, p99 ${p99} ms`
}

/** Formats the number of backends in each state. */
export function formatBackendCounts(backends: ServiceRow['backends']): string {
  return `${backends.active} active, ${backends.draining} draining, ${backends.inactive} inactive`
}

/** Indents lines under a title. If there are no lines, the title is omitted too. */
export function formatSection(title: string, lines: readonly string[]): string[] {
  return lines.length === 0 ? [] : ['', title, ...lines.map((line) => `  ${toSingleLine(line)}`)]
}

/** Formats each problem on one line, with its hint on the next. */
export function formatProblems(problems: readonly UserFacingError[]): string[] {
  return problems.map(({ code, message, hint }) => `problem ${code}: ${message}\n  hint: ${hint}`)
}

/** Formats the heading of a list that may have been cut, e.g. `2400 tasks; the first 1000 follow`. */
export function formatListedCount(total: number, listed: number, noun: string): string {
  return `${formatCount(total, noun)}${listed < total ? `; the first ${listed} follow` : ''}`
}

/** Aligns rows under their headings. If there are no rows, the headings are omitted too. */
export function formatTable(
  headings: readonly string[],
  rows: readonly (readonly string[])[],
): string[] {
  return rows.length === 0 ? [] : alignColumns([headings, ...rows])
}

/**
 * Formats each likely cause of a failure with its evidence. `causes` must be sorted with the most
 * likely first.
 */
export function formatCauses(causes: readonly RootCause[]): string[] {
  const labelOf = (rank: number) => (rank === 0 ? 'Most likely cause' : 'Another cause')
  return causes.flatMap(({ title, sinceMs, evidence, hint, services }, rank) =>
    formatSection(services.length === 0 ? 'Needs attention' : labelOf(rank), [
      `${title}${formatSince(sinceMs)}`,
      ...evidence.map((fact) => `- ${fact}`),
      `hint: ${hint}`,
    ]),
  )
}

/**
 * Formats the newest cluster events and marks warnings with `!`. The service name is omitted from
 * events that concern `ownService`, the service being displayed.
 */
export function formatEvents(events: readonly ClusterEvent[], ownService?: string): string[] {
  const lines = events.slice(0, MAX_EVENTS).map(({ atMs, isWarning, service, text }) => {
    const subject = service === undefined || service === ownService ? '' : `${service}: `
    return `${formatTime(atMs)} ${isWarning ? '!' : ' '} ${subject}${text}`
  })
  const older = events.length - lines.length
  return older > 0 ? [...lines, `and ${older} older: see --json`] : lines
}

export function formatBypasses({
  bypasses = [],
}: {
  readonly bypasses?: readonly string[]
}): string[] {
  return bypasses.length > 0 ? [...bypasses.map(toSingleLine), BYPASS_HINT] : []
}

/** Lists the nodes that did not report traffic statistics, with one line per reason. */
export function formatMissing(missing: readonly MissingNode[], lack = 'no statistics'): string[] {
  return [...new Set(missing.map(({ reason }) => reason))].map((reason) => {
    const hosts = new Set(missing.filter((node) => node.reason === reason).map(({ host }) => host))
    return toSingleLine(`${lack} from ${formatList([...hosts], MAX_LISTED_HOSTS)} (${reason})`)
  })
}

const BARS = '▁▂▃▄▅▆▇█'

/**
 * Draws a time series as a one-line bar chart, scaled from zero to its peak. Each bar shows the
 * maximum of `stepsPerBar` samples, so that a short spike stays visible. The lowest bar is reserved
 * for zero, and `·` marks missing data.
 */
export function formatSparkline(values: readonly (number | null)[], stepsPerBar: number): string {
  const peak = findPeak(values) || 1
  let line = ''
  for (let at = 0; at < values.length; at += stepsPerBar) {
    const value = findPeak(values.slice(at, at + stepsPerBar))
    line += value === undefined ? '·' : BARS.charAt(Math.ceil((value / peak) * (BARS.length - 1)))
  }
  return line
}

/** Returns the highest value, or undefined if all values are missing. */
export function findPeak(values: readonly (number | null)[]): number | undefined {
  const measured = values.filter((value) => value !== null)
  return measured.length === 0 ? undefined : Math.max(...measured)
}
