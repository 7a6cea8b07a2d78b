/** Lists tasks and containers: those that match a search, or those of one overlay network. */
import type { VNode } from 'preact'
import type { TaskList, TaskRow } from '../../src/model/cluster-view.ts'
import { formatNumber } from '../components/format.ts'
import { NodeLink, ServiceLink, StatusBadge } from '../components/inline.tsx'
import {
  Card,
  LoadingOrErrorPlaceholder,
  NodesNotReportingWarning,
  PageHeading,
} from '../components/layout.tsx'
import { Table, type TableColumn } from '../components/table.tsx'
import { TableFilterInput } from '../components/virtual-table.tsx'
import { useLiveApiResource } from '../state/live.ts'
import { getRouteParameter, withQuery } from '../state/route.ts'

const MAX_TASKS = 200
const MAX_SERVICES_PER_TASK = 5

const COLUMNS: readonly TableColumn<TaskRow>[] = [
  {
    title: 'Task',
    cell: ({ name, id }) => (
      <>
        {name}
        <small title={id}>{id}</small>
      </>
    ),
  },
  {
    title: 'State',
    class: 'short',
    cell: ({ phase, health }) => <StatusBadge word={phase === 'running' ? health : phase} />,
  },
  { title: 'Host', cell: ({ host }) => <NodeLink host={host} /> },
  { title: 'Framework', cell: ({ framework }) => framework },
  { title: 'Addresses', class: 'text', cell: ({ addresses }) => addresses.join(', ') },
  {
    title: 'Backend of',
    class: 'text',
    cell: ({ services }) => (
      <span class="facts">
        {services.slice(0, MAX_SERVICES_PER_TASK).map((id) => (
          <ServiceLink key={id} id={id} />
        ))}
        {services.length > MAX_SERVICES_PER_TASK &&
          `and ${services.length - MAX_SERVICES_PER_TASK} more`}
      </span>
    ),
  },
]

/** Lists the tasks that match the URL parameter `q`. */
export function TasksPage(): VNode {
  return (
    <>
      <PageHeading title="Tasks" command="tasks list" />
      <TableFilterInput label="Filter by name, id or address" />
      <TaskCard title="Tasks and containers" filter={{ q: getRouteParameter('q').trim() }} />
    </>
  )
}

/** Lists the tasks that match `filter`, which holds parameters of the API's task list. */
export function TaskCard(props: { title: string; filter: Record<string, string> }): VNode {
  const result = useLiveApiResource<TaskList>(
    withQuery('cluster/tasks', { ...props.filter, limit: MAX_TASKS }),
  )
  const view = result.value
  const count = view && view.tasks.length < view.total && (
    <span class="muted">
      {formatNumber(view.tasks.length)} of {formatNumber(view.total)}
    </span>
  )
  return (
    <>
      <Card title={props.title} aside={count}>
        {view ? (
          <Table
            columns={COLUMNS}
            rows={view.tasks}
            keyOf={({ host, framework, id }) => [host, framework, id].join()}
            empty="There are none."
          />
        ) : (
          <LoadingOrErrorPlaceholder result={result} />
        )}
      </Card>
      <NodesNotReportingWarning nodes={view?.missing} />
    </>
  )
}
