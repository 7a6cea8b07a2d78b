import type { VNode } from 'preact'
import type { RootCause } from '../../src/model/cluster-view.ts'
import { NodeLink, ServiceLink, SinceTimestampLabel, TroubleshootingHint } from './inline.tsx'

/**
 * Lists the likely root causes of the cluster's current problems, each in a collapsible section
 * with its evidence. The most likely cause is expanded initially.
 */
export function RootCauseList({ causes }: { causes: readonly RootCause[] }): VNode | null {
  if (causes.length === 0) return null
  return (
    <section class="card causes" aria-label="Likely causes">
      {causes.map((cause, rank) => (
        <details key={rank} open={rank === 0}>
          <summary>
            <span class="label">{formatCauseLabel(cause, rank)}</span>
            <h2 class="sentence">{cause.title}</h2>
            <SinceTimestampLabel atMs={cause.sinceMs} />
          </summary>
          <div class="evidence">
            <div>
              <h3>Evidence</h3>
              <ul>
                {cause.evidence.map((fact) => (
                  <li key={fact}>
                    <span class="sentence">{fact}</span>
                  </li>
                ))}
              </ul>
            </div>
            <div>
              <h3>What to do</h3>
              <TroubleshootingHint text={cause.hint} />
              <p class="chips">
                {cause.hosts.map((host) => (
                  <NodeLink key={host} host={host} />
                ))}
                {cause.services.map((id) => (
                  <ServiceLink key={id} id={id} />
                ))}
              </p>
            </div>
          </div>
        </details>
      ))}
    </section>
  )
}

function formatCauseLabel({ services }: RootCause, rank: number): string {
  if (services.length === 0) return 'Needs attention'
  return rank === 0 ? 'Most likely cause' : 'Another cause'
}
