/** Inline elements: state badges, timestamps, links, bars and icons. */
import type { VNode } from 'preact'
import { daemonClockMs } from '../state/live.ts'
import { buildPageHref } from '../state/route.ts'
import { formatAge, formatNumber, formatTime } from './format.ts'

/** The CSS class for the severity of a state. Only `warning` and `critical` are coloured. */
type Tone = 'calm' | 'paused' | 'warning' | 'critical'

const TONES: Readonly<Record<string, Tone>> = {
  draining: 'paused',
  drained: 'paused',
  left: 'paused',
  degraded: 'warning',
  pending: 'warning',
  troubled: 'warning',
  unreachable: 'critical',
  unmanaged: 'warning',
  suspect: 'critical',
  dead: 'critical',
  down: 'critical',
  failing: 'critical',
  unhealthy: 'critical',
  removed: 'warning',
  inactive: 'critical',
}

/** Shows the state of a service, backend or node, coloured by severity. */
export function StatusBadge({ word }: { word: string }): VNode {
  return <span class={`state ${TONES[word] ?? 'calm'}`}>{word}</span>
}

/**
 * Shows counts by state, such as `3 active 1 draining`, or `all active` if only one state occurs.
 */
export function CountsByStateLabel({
  counts,
}: {
  counts: Readonly<Record<string, number>>
}): VNode {
  const found = Object.entries(counts).filter(([, count]) => count > 0)
  return (
    <span class="facts muted">
      {found.map(([word, count]) => (
        <span key={word} class={TONES[word]}>
          {found.length === 1 ? 'all' : formatNumber(count)} {word}
        </span>
      ))}
    </span>
  )
}

/** Shows a troubleshooting hint from the daemon. Text between backticks is rendered as code. */
export function TroubleshootingHint({ text }: { text: string }): VNode {
  return (
    <p>
      {text.split('`').map((part, index) => (index % 2 ? <code key={part}>{part}</code> : part))}
    </p>
  )
}

/** Shows a time as `since 14:02:07, 3 min ago`, or nothing if the time is unknown. */
export function SinceTimestampLabel({ atMs }: { atMs: number | undefined }): VNode | null {
  if (atMs === undefined) return null
  return (
    <span class="since muted">
      since {formatTime(atMs)}, {formatAge(daemonClockMs.value - atMs)}
    </span>
  )
}

/** Links to the page of a service. */
export function ServiceLink({ id }: { id: string }): VNode {
  return (
    <a href={buildPageHref('service', { name: id })} title={id}>
      {id}
    </a>
  )
}

/** Links to the page of a node. */
export function NodeLink({ host }: { host: string }): VNode {
  return <a href={buildPageHref('node', { host })}>{host}</a>
}

/**
 * A horizontal bar whose coloured segments are proportional to `shares`. The bar contains no text,
 * so the caller should show the numbers next to it.
 */
export function StackedBar({ shares }: { shares: Partial<Record<Tone, number>> }): VNode {
  const segments = Object.entries(shares).filter(([, share]) => share > 0)
  return (
    <span class="bar">
      {segments.map(([tone, share]) => (
        <i key={tone} class={tone} style={{ flexGrow: share }} />
      ))}
    </span>
  )
}

const ICONS = {
  check: 'M3 8.5l3.5 3.5L13 4.5',
  copy: 'M6 6h7.5v7.5H6zM3.5 10h-1V2.5H10v1',
  search: 'M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM10.5 10.5L14 14',
  theme: 'M8 2a6 6 0 100 12A6 6 0 008 2v12M8 5h5M8 8h6M8 11h5',
}

/** A decorative icon, hidden from screen readers. */
export function Icon({ name }: { name: 'check' | 'copy' | 'search' | 'theme' }): VNode {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={ICONS[name]} />
    </svg>
  )
}
