import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterEvent } from '../../src/model/cluster-view.ts'
import { nowMs } from '../state/live.ts'
import { ageText, clockText } from './format.ts'
import { Card } from './layout.tsx'
import { ServiceLink } from './marks.tsx'
import { More } from './table.tsx'

const DAY_MS = 86_400_000

/** What changed, newest first. `about` is the service whose page shows it. */
export function Timeline({
  events,
  about,
}: {
  events: readonly ClusterEvent[]
  about?: string
}): VNode {
  const [limit, setLimit] = useState(7)
  return (
    <Card title="Timeline">
      {events.length === 0 && <p class="empty">No recent changes.</p>}
      <ol class="timeline">
        {events.slice(0, limit).map(({ atMs, text, service, isTrouble }) => (
          <li key={`${atMs} ${service} ${text}`} class={isTrouble ? 'trouble' : undefined}>
            <span class="muted">
              {nowMs.value - atMs < DAY_MS ? clockText(atMs) : ageText(nowMs.value - atMs)}
            </span>
            <p>
              {service && service !== about && <ServiceLink id={service} />} {text}
            </p>
          </li>
        ))}
      </ol>
      <More count={events.length - limit} onClick={() => setLimit(Infinity)} />
    </Card>
  )
}
