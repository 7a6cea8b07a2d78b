/**
 * Starts a cluster and opens Chromium for its first host's UI. Shared by the UI tests, the UI
 * benchmark and the screenshot script.
 */

import { chromium, type Page } from 'playwright-core'
import { LARGE_TASK_SIZE } from '../../../src/model/limits.ts'
import { BACKEND_PORT, Cluster } from '../../../testbed/cluster/cluster.ts'
import { backendAddresses, untilServed } from '../../../testbed/cluster/convergence.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import type { Sandbox } from '../../../testbed/sandbox/layout.ts'
import { relayUi } from '../../../testbed/ui/relay.ts'

export interface UiFixture {
  readonly cluster: Cluster
  /** Not yet navigated to the UI. */
  readonly page: Page
  /** The UI's URL, including the admin token. */
  readonly url: string
  closeBrowser(): Promise<void>
}

/** Generous, to allow for a busy machine. */
export const TIMEOUT_MS = 60_000

/** Starts hosts with one backend of `web` each, and the browser. */
export async function openUiFixture(sandbox: Sandbox, hosts: number): Promise<UiFixture> {
  const cluster = await Cluster.open({
    sandbox,
    hosts,
    backendsPerHost: 1,
    containersPerHost: 2,
    dataplane: 'auto',
  })
  await cluster.startDaemons()
  const servedMs = await untilServed(cluster.hosts, backendAddresses(cluster.hosts), TIMEOUT_MS)
  if (servedMs === undefined) throw new Error('the daemons do not serve all backends')
  const url = await relayUi(cluster.host('h1'))
  const server = await chromium.launchServer({
    host: '127.0.0.1',
    executablePath: '/usr/bin/chromium',
    args: ['--no-proxy-server', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
  })
  const supervised = new SupervisedProcess('Chromium', server.process())
  const browser = await chromium.connect(server.wsEndpoint())
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 } })
  page.setDefaultTimeout(TIMEOUT_MS)
  const closeBrowser = async () => {
    supervised.expectExit()
    await server.close()
  }
  return { cluster, page, url, closeBrowser }
}

/** Adds VIPs with these names on port 80, served by the host's backend. */
export async function addServices(host: ClusterHost, names: readonly string[]): Promise<void> {
  await host.launch({
    name: names[0] ?? 'none',
    network: 'container',
    addresses: [host.addresses.container(1).ip],
    ports: [{ port: BACKEND_PORT, vips: names.map((name) => `/${name}:80`) }],
  })
}

/** Adds the services `bulk-0000` to `bulk-9999` and opens the service list. */
export async function showManyServices({ cluster, page, url }: UiFixture): Promise<void> {
  const names = Array.from(
    { length: 10_000 },
    (_, index) => `bulk-${String(index).padStart(4, '0')}`,
  )
  const host = cluster.host('h1')
  // Large tasks may fill only half of a node's quota, so the last services need small tasks.
  while (names.length > 2_000) await addServices(host, names.splice(0, 250))
  while (names.length > 0) await addServices(host, names.splice(0, LARGE_TASK_SIZE))
  // Wait on the API rather than in the page, because the daemon throttles expensive streams.
  const hasAll = (text: string) => JSON.parse(text).total === 10_000
  await host.waitFor('/v1/navstar/cluster/services?q=bulk&limit=1', hasAll, TIMEOUT_MS)
  await page.goto(new URL('#/services?q=bulk&sort=name', url).href)
  await page.getByText('10,000 matching services').waitFor()
}
