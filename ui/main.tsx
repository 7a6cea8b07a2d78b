/** The frame around all pages. */
import 'uplot/dist/uPlot.min.css'
import './styles/base.css'
import './styles/frame.css'
import './styles/cards.css'
import './styles/tables.css'
import './styles/controls.css'
import { render, type VNode } from 'preact'
import type { OverviewView } from '../src/model/cluster-view.ts'
import logo from './logo.svg'
import { NamesPage } from './pages/names.tsx'
import { NetworksPage } from './pages/networks.tsx'
import { NodePage } from './pages/node.tsx'
import { NodesPage } from './pages/nodes.tsx'
import { OverviewPage } from './pages/overview.tsx'
import { ServicePage } from './pages/service.tsx'
import { ServicesPage } from './pages/services.tsx'
import { DrainDialog } from './parts/drains.tsx'
import { clockText, numberText } from './parts/format.ts'
import { Pending } from './parts/layout.tsx'
import { Icon } from './parts/marks.tsx'
import { Search } from './parts/search.tsx'
import type { Answer } from './state/api.ts'
import { connection, nowMs, useLive } from './state/live.ts'
import { linkTo, parameter, route } from './state/route.ts'
import { switchTheme } from './state/theme.ts'

function Frame(): VNode {
  const overview = useLive<OverviewView>('cluster')
  const { services, nodes, host } = overview.value ?? {}
  const isLost = connection.value === 'lost'
  return (
    <>
      <header class="top">
        <div class="top-row">
          <a class="brand" href={linkTo('')}>
            <img src={logo} alt="" />
            navstar
          </a>
          <nav>
            <Tab page="" title="Overview" />
            <Tab
              page="services"
              title="Services"
              troubles={services && services.hurt + services.down}
            />
            <Tab page="nodes" title="Nodes" troubles={nodes && nodes.silent + nodes.withProblems} />
            <Tab page="networks" title="Networks" />
            <Tab page="names" title="Names" />
          </nav>
          <span class={`state ${isLost ? 'critical' : 'calm'}`}>
            {connection.value === 'live' && host ? `live from ${host}` : connection.value}
          </span>
          <Search />
          <button
            type="button"
            class="button"
            aria-label="Switch between dark and light"
            onClick={switchTheme}
          >
            <Icon name="theme" />
          </button>
        </div>
        {isLost && (
          <p class="lost" role="alert">
            <strong>No connection to the daemon.</strong> This page shows the state of{' '}
            {clockText(nowMs.value)}. Trying again…
          </p>
        )}
      </header>
      <main class={isLost ? 'stale' : undefined}>
        <Page overview={overview} />
      </main>
      <DrainDialog />
    </>
  )
}

function Tab({
  page,
  title,
  troubles = 0,
}: {
  page: string
  title: string
  troubles?: number | undefined
}): VNode {
  const isCurrent = [route.value.page, `${route.value.page}s`].includes(page)
  return (
    <a href={linkTo(page)} aria-current={isCurrent ? 'page' : undefined}>
      {title}
      {troubles > 0 && (
        <span class="badge" title="in trouble">
          {numberText(troubles)}
        </span>
      )}
    </a>
  )
}

function Page({ overview }: { overview: Answer<OverviewView> }): VNode {
  switch (route.value.page) {
    case 'services':
      return <ServicesPage />
    case 'service':
      return <ServicePage key={parameter('name')} name={parameter('name')} />
    case 'nodes':
      return <NodesPage />
    case 'node':
      return (
        <NodePage
          key={parameter('host')}
          host={parameter('host')}
          events={overview.value?.events ?? []}
        />
      )
    case 'networks':
      return <NetworksPage />
    case 'names':
      return <NamesPage />
    default:
      return overview.value ? <OverviewPage view={overview.value} /> : <Pending answer={overview} />
  }
}

render(<Frame />, document.body)
