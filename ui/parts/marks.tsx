/** Small things within a line. */
import type { VNode } from 'preact'
import { nowMs } from '../state/live.ts'
import { linkTo } from '../state/route.ts'
import { ageText, clockText, numberText } from './format.ts'

/** Only trouble has a colour. */
type Tone = 'calm' | 'paused' | 'warning' | 'critical'

const TONES: Readonly<Record<string, Tone>> = {
  draining: 'paused',
  drained: 'paused',
  left: 'paused',
  hurt: 'warning',
  pending: 'warning',
  troubled: 'warning',
  silent: 'critical',
  down: 'critical',
  out: 'critical',
}

/** The state of a service, backend or node, e.g. `hurt`. */
export function State({ word }: { word: string }): VNode {
  return <span class={`state ${TONES[word] ?? 'calm'}`}>{word}</span>
}

/** How many are in each state, e.g. `2 out`, `5 in`; or `all in`. */
export function Tally({ counts }: { counts: Readonly<Record<string, number>> }): VNode {
  const found = Object.entries(counts).filter(([, count]) => count > 0)
  return (
    <span class="facts muted">
      {found.map(([word, count]) => (
        <span key={word} class={TONES[word]}>
          {found.length === 1 ? 'all' : numberText(count)} {word}
        </span>
      ))}
    </span>
  )
}

/** A hint of the daemon, in which backticks mark commands. */
export function Hint({ text }: { text: string }): VNode {
  return (
    <p>
      {text.split('`').map((part, index) => (index % 2 ? <code key={part}>{part}</code> : part))}
    </p>
  )
}

/** E.g. `since 14:02:07, 3 min ago`; nothing when unknown. */
export function Since({ atMs }: { atMs: number | undefined }): VNode | null {
  if (atMs === undefined) return null
  return (
    <span class="since muted">
      since {clockText(atMs)}, {ageText(nowMs.value - atMs)}
    </span>
  )
}

/** Leads to a service. */
export function ServiceLink({ id }: { id: string }): VNode {
  return (
    <a href={linkTo('service', { name: id })} title={id}>
      {id}
    </a>
  )
}

/** Leads to a node. */
export function NodeLink({ host }: { host: string }): VNode {
  return <a href={linkTo('node', { host })}>{host}</a>
}

/** A bar of shares. It repeats a text next to it. */
export function Bar({ shares }: { shares: Partial<Record<Tone, number>> }): VNode {
  const parts = Object.entries(shares).filter(([, share]) => share > 0)
  return (
    <span class="bar">
      {parts.map(([tone, share]) => (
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

/** A picture without a meaning of its own. */
export function Icon({ name }: { name: 'check' | 'copy' | 'search' | 'theme' }): VNode {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={ICONS[name]} />
    </svg>
  )
}
