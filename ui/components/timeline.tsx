import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { ClusterEvent } from '../../src/model/cluster-view.ts'
import { daemonClockMs } from '../state/live.ts'
import { formatAge, formatTime } from './format.ts'
import { ServiceLink } from './inline.tsx'
import { Card } from './layout.tsx'
import { ShowMoreButton } from './table.tsx'

const DAY_MS = 86_400_000

/**
 * Lists cluster events, newest first, each with a link to the affected service. On a service's own
 * page, pass that service as `about` to omit links to the same page.
 */
export function EventTimeline({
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
        {events.slice(0, limit).map(({ atMs, text, service, isWarning }) => (
          <li key={`${atMs} ${service} ${text}`} class={isWarning ? 'trouble' : undefined}>
            <span class="muted">
              {daemonClockMs.value - atMs < DAY_MS
                ? formatTime(atMs)
                : formatAge(daemonClockMs.value - atMs)}
            </span>
            <p>
              {service && service !== about && <ServiceLink id={service} />} {text}
            </p>
          </li>
        ))}
      </ol>
      <ShowMoreButton count={events.length - limit} onClick={() => setLimit(Infinity)} />
    </Card>
  )
}
