/** Formats the VIPs of a service as one node has programmed them, with the kernel's counters. */
import type {
  VipBackendView,
  VipDetails,
  VipDetailsView,
  VipSummary,
} from '../../api/routes/vips.ts'
import { alignColumns } from '../command.ts'

const HOST_LOCAL_NOTE = 'for this host only: publish its port or use an overlay network'

/** Formats a VIP with its programming state, e.g. `tcp 11.0.0.37:80  web.marathon…  served`. */
function formatVipHeading(vip: Omit<VipSummary, 'backends'>, dataplane?: string): string {
  const { protocol, address, name = '(no name)', state, isPrevious, error } = vip
  const by = dataplane === undefined ? '' : ` by ${dataplane}`
  const previous = isPrevious ? ' (its previous address)' : ''
  const reason = error === undefined ? '' : `: ${error.message}`
  return `${protocol} ${address}  ${name}  ${state}${by}${previous}${reason}`
}

/** Returns a line if the node does not serve a VIP, and one for each backend that only it can reach. */
export function formatFaults(vip: VipSummary): string[] {
  const local = vip.backends.filter(({ isHostLocal }) => isHostLocal)
  return [
    ...(vip.state === 'served' ? [] : [formatVipHeading(vip)]),
    ...local.map(({ address }) => `${vip.service}: backend ${address} is ${HOST_LOCAL_NOTE}`),
  ]
}

/** Formats each VIP as a heading, followed by one row per backend. */
export function formatVip({ dataplane, vips }: VipDetailsView): string {
  return vips.flatMap((vip) => [...headLines(vip, dataplane), ...backendLines(vip)]).join('\n')
}

function headLines(vip: VipDetails, dataplane: string): string[] {
  const { options, unsupported } = vip
  const lines = [formatVipHeading(vip, dataplane)]
  if (options !== '') lines.push(`  options: ${options}`)
  lines.push(...unsupported.map((text) => `  unsupported ${text}`))
  if (vip.backends.every((backend) => backend.state !== 'active')) {
    lines.push('  no backend is active: connections are rejected')
  }
  return lines
}

function backendLines({ backends }: VipDetails): string[] {
  const shown = COUNTERS.filter(({ of }) => backends.some((backend) => of(backend) !== undefined))
  const headings = [
    '  backend',
    'state',
    'share',
    'state age',
    ...shown.map(({ head }) => head),
    'reason',
  ]
  const rows = backends.map((backend) => [
    `  ${backend.address}`,
    backend.state,
    `${Math.round(backend.share * 100)} %`,
    backend.forSeconds === undefined ? 'since start' : durationText(backend.forSeconds),
    ...shown.map(({ of }) => of(backend) ?? '-'),
    backend.reason,
  ])
  return backends.length === 0 ? [] : alignColumns([headings, ...rows])
}

interface CounterColumn {
  readonly head: string
  readonly of: (backend: VipBackendView) => string | undefined
}

const COUNTERS: readonly CounterColumn[] = [
  { head: 'connections', of: ({ connections }) => connections?.toString() },
  { head: 'open', of: ({ activeConnections }) => activeConnections?.toString() },
  { head: 'failed', of: ({ failures }) => failures?.toString() },
  { head: 'retransmits', of: ({ retransmits }) => retransmits?.toString() },
  { head: 'sent', of: ({ bytesToBackend }) => bytesText(bytesToBackend) },
  { head: 'received', of: ({ bytesFromBackend }) => bytesText(bytesFromBackend) },
  { head: 'connect p50', of: ({ connectTimes }) => formatLatency(connectTimes, 0.5) },
  { head: 'p99', of: ({ connectTimes }) => formatLatency(connectTimes, 0.99) },
]

/**
 * Formats a latency percentile as the upper bound of the histogram bucket that contains it. Bucket
 * n ends at 2ⁿ µs.
 */
export function formatLatency(
  counts: readonly number[] | undefined,
  share: number,
): string | undefined {
  if (counts === undefined) return undefined
  const total = counts.reduce((sum, count) => sum + count, 0)
  let left = total * share
  const bucket = counts.findIndex((count) => {
    left -= count
    return count > 0 && left <= 0
  })
  if (bucket < 0) return undefined
  const microseconds = 2 ** bucket
  if (microseconds < 1000) return `≤ ${microseconds} µs`
  return `≤ ${(microseconds / 1000).toPrecision(3)} ms`
}

function bytesText(bytes: number | undefined): string | undefined {
  if (bytes === undefined) return undefined
  const step = [1e9, 1e6, 1e3].findIndex((size) => bytes >= size)
  if (step < 0) return `${bytes} B`
  return `${(bytes / 10 ** (9 - 3 * step)).toFixed(1)} ${['GB', 'MB', 'kB'][step]}`
}

function durationText(seconds: number): string {
  if (seconds < 120) return `${seconds} s`
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`
}
