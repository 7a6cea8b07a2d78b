import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { KernelPlan } from '../../src/api/routes/plan.ts'
import type {
  ClusterEvent,
  NodeProblem,
  NodesView,
  ServicesView,
} from '../../src/model/cluster-view.ts'
import { SERVICE_COLUMNS } from '../components/columns.tsx'
import { DrainButton, DrainingBackendsAndHostsCard } from '../components/drains.tsx'
import {
  formatCountWithNoun,
  formatNumber,
  quoteShellArgument,
  UNKNOWN_VALUE_PLACEHOLDER,
} from '../components/format.ts'
import { SinceTimestampLabel, StatusBadge } from '../components/inline.tsx'
import {
  Card,
  LabelledValue,
  LoadingOrErrorPlaceholder,
  PageHeading,
} from '../components/layout.tsx'
import { summarizeNodeState } from '../components/node-state.ts'
import { Table, type TableColumn } from '../components/table.tsx'
import { EventTimeline } from '../components/timeline.tsx'
import { useApiFetch } from '../state/api.ts'
import { useLiveApiResource } from '../state/live.ts'
import { buildPageHref, withQuery } from '../state/route.ts'

const PROBLEM_COLUMNS: readonly TableColumn<NodeProblem>[] = [
  { title: 'Part', cell: ({ part }) => <span class="state warning">{part}</span> },
  { title: 'Problem', class: 'text', cell: ({ message }) => message },
  {
    title: 'Since when',
    class: 'text',
    cell: ({ sinceMs }) => <SinceTimestampLabel atMs={sinceMs} />,
  },
]

/**
 * The detail page of the node `host`. It receives the events of the whole cluster and shows only
 * those of this node.
 */
export function NodePage({
  host,
  events,
}: {
  host: string
  events: readonly ClusterEvent[]
}): VNode {
  const result = useLiveApiResource<NodesView>('cluster/nodes')
  const node = result.value?.nodes.find((row) => row.host === host)
  const command = `nodes show ${quoteShellArgument(host)}`
  if (node === undefined) {
    return (
      <>
        <PageHeading title={host} command={command} />
        {result.value ? (
          <p class="card empty">No node has this address.</p>
        ) : (
          <LoadingOrErrorPlaceholder result={result} />
        )}
      </>
    )
  }
  const state = (
    <>
      <StatusBadge word={summarizeNodeState(node)} />
      <SinceTimestampLabel atMs={node.sinceMs} />
      <DrainButton target={host} isDrained={node.isDrained} isHost />
    </>
  )
  return (
    <>
      <PageHeading title={host} command={command} state={state}>
        {node.hostname && <span>{node.hostname}</span>}
        <span>node {node.id}</span>
      </PageHeading>
      {node.problems.length > 0 && (
        <Card title="Problems">
          <Table
            columns={PROBLEM_COLUMNS}
            rows={node.problems}
            keyOf={({ message }) => message}
            empty=""
          />
        </Card>
      )}
      <dl class="card figures">
        <LabelledValue label="Backends" value={formatNumber(node.backends)} />
        <LabelledValue label="Zone" value={node.zone ?? UNKNOWN_VALUE_PLACEHOLDER} />
        <LabelledValue label="Dataplane" value={node.dataplane ?? UNKNOWN_VALUE_PLACEHOLDER} />
        <LabelledValue label="Version" value={node.version ?? UNKNOWN_VALUE_PLACEHOLDER} />
      </dl>
      <DrainingBackendsAndHostsCard targets={[host]} />
      <Plan key={summarizeNodeState(node)} host={host} />
      <div class="pair">
        <Services host={host} />
        <EventTimeline events={events.filter((event) => event.host === host)} />
      </div>
    </>
  )
}

function Services({ host }: { host: string }): VNode {
  const result = useLiveApiResource<ServicesView>(
    withQuery('cluster/services', { q: host, limit: 12 }),
  )
  const view = result.value
  const all = view && (
    <a href={buildPageHref('services', { q: host })}>
      List {formatCountWithNoun(view.total, 'service')}
    </a>
  )
  return (
    <Card title="Services with backends here" aside={all}>
      {view ? (
        <Table
          columns={Object.values(SERVICE_COLUMNS)}
          rows={view.services}
          keyOf={({ id }) => id}
          empty="None."
        />
      ) : (
        <LoadingOrErrorPlaceholder result={result} />
      )}
    </Card>
  )
}

/**
 * Shows the differences between a node's desired and actual kernel state, like the `navstar host plan`
 * command. They are fetched only on demand, because the node must read all of its kernel tables to
 * compute them.
 */
function Plan({ host }: { host: string }): VNode {
  const [refreshCount, setRefreshCount] = useState(0)
  const result = useApiFetch<KernelPlan>(withQuery('plan', { node: host }), refreshCount)
  const plan = result.value
  const refreshButton = (
    <button type="button" class="button" onClick={() => setRefreshCount(refreshCount + 1)}>
      Check again
    </button>
  )
  return (
    <Card title="Still to program" aside={refreshButton}>
      {plan ? (
        <Table
          columns={[
            {
              title: 'Problems and operations',
              class: 'text',
              cell: (line) => <code>{line}</code>,
            },
          ]}
          rows={[...plan.problems, ...plan.operations]}
          keyOf={String}
          empty={`Nothing. Dataplane ${plan.dataplane.kind} matches the desired state.`}
        />
      ) : (
        <LoadingOrErrorPlaceholder result={result} />
      )}
    </Card>
  )
}
