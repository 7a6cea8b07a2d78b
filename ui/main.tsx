/**
 * The entry point of the web UI. It renders the header, the connection status and the page that the
 * URL's hash selects. All data comes from the daemon that served the page.
 */
import 'uplot/dist/uPlot.min.css'
import './styles/base.css'
import './styles/frame.css'
import './styles/cards.css'
import './styles/tables.css'
import './styles/controls.css'
import './styles/map.css'
import { render, type VNode } from 'preact'
import type { OverviewView } from '../src/model/cluster-view.ts'
import { DrainDialog } from './components/drains.tsx'
import { formatNumber, formatTime } from './components/format.ts'
import { Icon } from './components/inline.tsx'
import { LoadingOrErrorPlaceholder } from './components/layout.tsx'
import { SearchButton } from './components/search.tsx'
import logo from './logo.svg'
import { MapPage } from './pages/map.tsx'
import { DnsLookupPage } from './pages/names.tsx'
import { NetworksPage } from './pages/networks.tsx'
import { NodePage } from './pages/node.tsx'
import { NodesPage } from './pages/nodes.tsx'
import { OverviewPage } from './pages/overview.tsx'
import { ServicePage } from './pages/service.tsx'
import { ServicesPage } from './pages/services.tsx'
import { TasksPage } from './pages/tasks.tsx'
import type { ApiResult } from './state/api.ts'
import { daemonClockMs, eventStreamState, useLiveApiResource } from './state/live.ts'
import { buildPageHref, currentRoute, getRouteParameter } from './state/route.ts'
import { toggleTheme } from './state/theme.ts'

function App(): VNode {
  const overview = useLiveApiResource<OverviewView>('cluster')
  const { services, nodes, host } = overview.value ?? {}
  const isLost = eventStreamState.value === 'lost'
  return (
    <>
      <header class="top">
        <div class="top-row">
          <a class="brand" href={buildPageHref('')}>
            <img src={logo} alt="" />
            navstar
          </a>
          <nav>
            <Tab page="" title="Overview" />
            <Tab
              page="services"
              title="Services"
              problemCount={services && services.degraded + services.down}
            />
            <Tab page="tasks" title="Tasks" />
            <Tab page="map" title="Map" />
            <Tab
              page="nodes"
              title="Nodes"
              problemCount={nodes && nodes.unreachable + nodes.withProblems}
            />
            <Tab page="networks" title="Networks" />
            <Tab page="names" title="DNS" />
          </nav>
          <span class={`state ${isLost ? 'critical' : 'calm'}`}>
            {eventStreamState.value === 'live' && host
              ? `live from ${host}`
              : eventStreamState.value}
          </span>
          <SearchButton />
          <button
            type="button"
            class="button"
            aria-label="Switch between dark and light"
            onClick={toggleTheme}
          >
            <Icon name="theme" />
          </button>
        </div>
        {isLost && (
          <p class="lost" role="alert">
            <strong>No connection to the daemon.</strong> This page shows the state of{' '}
            {formatTime(daemonClockMs.value)}. Trying again…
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
  problemCount = 0,
}: {
  page: string
  title: string
  problemCount?: number | undefined
}): VNode {
  const isCurrent = [currentRoute.value.page, `${currentRoute.value.page}s`].includes(page)
  return (
    <a href={buildPageHref(page)} aria-current={isCurrent ? 'page' : undefined}>
      {title}
      {problemCount > 0 && (
        <span class="badge" title="in trouble">
          {formatNumber(problemCount)}
        </span>
      )}
    </a>
  )
}

function Page({ overview }: { overview: ApiResult<OverviewView> }): VNode {
  switch (currentRoute.value.page) {
    case 'services':
      return <ServicesPage />
    case 'service':
      return <ServicePage key={getRouteParameter('name')} name={getRouteParameter('name')} />
    case 'map':
      return <MapPage key={getRouteParameter('name')} />
    case 'tasks':
      return <TasksPage />
    case 'nodes':
      return <NodesPage />
    case 'node':
      return (
        <NodePage
          key={getRouteParameter('host')}
          host={getRouteParameter('host')}
          events={overview.value?.events ?? []}
        />
      )
    case 'networks':
      return <NetworksPage />
    case 'names':
      return <DnsLookupPage />
    default:
      return overview.value ? (
        <OverviewPage view={overview.value} />
      ) : (
        <LoadingOrErrorPlaceholder result={overview} />
      )
  }
}

render(<App />, document.body)
