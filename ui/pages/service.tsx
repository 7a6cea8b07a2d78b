import type { VNode } from 'preact'
import type { BackendRow, ServiceView } from '../../src/model/cluster-view.ts'
import { Causes } from '../parts/causes.tsx'
import { Charts } from '../parts/charts.tsx'
import { TRAFFIC } from '../parts/columns.tsx'
import { DrainButton, Drains } from '../parts/drains.tsx'
import { shellWord } from '../parts/format.ts'
import { Card, Heading, Pending } from '../parts/layout.tsx'
import { NodeLink, Since, State, Tally } from '../parts/marks.tsx'
import { type Column, Table } from '../parts/table.tsx'
import { Timeline } from '../parts/timeline.tsx'
import { useLive } from '../state/live.ts'
import { linkTo } from '../state/route.ts'

const HOST: Column<ServiceView['clients'][number]> = {
  title: 'Host',
  cell: ({ host, zone }) => (
    <>
      <NodeLink host={host} />
      {zone && <small>zone {zone}</small>}
    </>
  ),
}

const BACKENDS: readonly Column<BackendRow>[] = [
  {
    title: 'Backend',
    cell: ({ address, task }) => (
      <>
        {address}
        <small title={task}>{task}</small>
      </>
    ),
  },
  { title: 'State', class: 'short', cell: ({ state }) => <State word={state} /> },
  {
    title: 'Why',
    class: 'text',
    cell: ({ why, sinceMs }) => (
      <>
        {why}
        <small>
          <Since atMs={sinceMs} />
        </small>
      </>
    ),
  },
  HOST,
  ...Object.values(TRAFFIC),
  {
    title: 'Action',
    class: 'action',
    cell: ({ address, host, drained }) => (
      <DrainButton
        target={drained === 'host' ? host : address}
        isDrained={drained !== undefined}
        isHost={drained === 'host'}
      />
    ),
  },
]

const STATES = ['out', 'draining', 'in'] as const

/** One service, with its backends and clients. */
export function ServicePage({ name }: { name: string }): VNode {
  const answer = useLive<ServiceView>(`cluster/services/show?name=${encodeURIComponent(name)}`)
  const command = `backends ${shellWord(name)}`
  const view = answer.value
  if (view === undefined)
    return (
      <>
        <Heading title={name} command={command} />
        <Pending answer={answer} />
      </>
    )
  const { service, backends } = view
  const state = (
    <>
      <State word={service.health} />
      {service.why}
      <Since atMs={service.sinceMs} />
    </>
  )
  const troubleFirst = STATES.flatMap((word) => backends.filter(({ state }) => state === word))
  return (
    <>
      <Heading title={service.id} command={command} state={state}>
        {view.name && <a href={linkTo('names', { name: view.name })}>{view.name}</a>}
        {[...view.addresses, view.options].map((fact) => fact && <span key={fact}>{fact}</span>)}
      </Heading>
      <Causes causes={view.causes} />
      <Charts name={service.id} now={view} />
      <Drains targets={backends.flatMap(({ address, host }) => [address, host])} />
      <Card title="Backends" aside={<Tally counts={service.backends} />}>
        <Table
          columns={BACKENDS}
          rows={troubleFirst}
          keyOf={({ address }) => address}
          empty="This service has no backends."
        />
      </Card>
      <div class="pair">
        <Card title="Clients">
          <Table
            columns={[HOST, ...Object.values(TRAFFIC)]}
            rows={view.clients}
            keyOf={({ host }) => host}
            empty="No host reports that it uses this service."
          />
        </Card>
        <Timeline events={view.events} about={service.id} />
      </div>
    </>
  )
}
