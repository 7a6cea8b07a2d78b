/** Tests the UI in Chromium. The tests share one cluster and depend on their order. */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import axe from 'axe-core'
import type { Page, Request } from 'playwright-core'
import { afterAll, afterEach, beforeEach, expect, it } from 'vitest'
import { UI_DIRECTORY } from '../../../src/base/paths.ts'
import { firstLine, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { startCalls } from '../../../testbed/ui/traffic.ts'
import { requireFeature } from '../../feature.ts'
import {
  addServices,
  openUiFixture,
  showManyServices,
  TIMEOUT_MS,
  type UiFixture,
} from './fixture.ts'

let owned: OwnedSandbox | undefined
let opening: Promise<void> | undefined
let fixture: UiFixture
let page: Page
/** Page exceptions, content security policy violations and requests to other origins. */
const offences: string[] = []
const streams = new Set<Request>()

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'chromium'] as const) await requireFeature(ctx, feature)
  opening ??= open()
  await opening
})

async function open(): Promise<void> {
  owned = await createSandbox(`u${process.pid.toString(36)}`)
  fixture = await openUiFixture(owned.sandbox, 3)
  page = fixture.page
  await addServices(fixture.cluster.host('h2'), ['single'])
  page.on('pageerror', (error) => offences.push(String(error.stack)))
  page.on('request', (request) => {
    if (new URL(request.url()).origin !== new URL(fixture.url).origin) offences.push(request.url())
    if (request.url().includes('/events?')) streams.add(request)
  })
  page.on('requestfailed', (request) => streams.delete(request))
  await page.addInitScript(`addEventListener('securitypolicyviolation', (event) => {
    throw new Error(event.violatedDirective + ' forbids ' + event.blockedURI)
  })`)
}

afterEach(() => expect(offences.splice(0)).toEqual([]))
afterAll(async () => {
  await fixture?.closeBrowser()
  await owned?.close()
})

const visit = (route: string) => page.goto(new URL(`#/${route}`, fixture.url).href)
const see = (text: string | RegExp) => page.getByText(text).first().waitFor()
const click = (name: string) => page.getByRole('button', { name, exact: true }).first().click()
const card = (name: string) => page.getByRole('region', { name, exact: true })

/** Checks accessibility in the light theme at desktop size and the dark theme at phone size. */
async function expectAccessible(): Promise<void> {
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(axe.source)
  for (const [colorScheme, width] of [
    ['dark', 390],
    ['light', 1440],
  ] as const) {
    await page.emulateMedia({ colorScheme })
    await page.setViewportSize({ width, height: 900 })
    await page.locator(`[data-theme=${colorScheme}]:not(:has([aria-busy=true]))`).waitFor()
    const found =
      await page.evaluate(`axe.run({ resultTypes: ['violations'] }).then(({ violations }) =>
      violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => id + ': ' + html)))`)
    expect(found, colorScheme).toEqual([])
    expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(width)
    const lastTab = await page.locator('nav a').last().boundingBox()
    expect((lastTab?.x ?? width) + (lastTab?.width ?? 0)).toBeLessThan(width)
  }
}

it('is at most 150 KB compressed', () => {
  const entries = readdirSync(UI_DIRECTORY, { recursive: true, withFileTypes: true })
  const sizes = entries
    .filter((entry) => entry.isFile())
    .map(({ parentPath, name }) => gzipSync(readFileSync(join(parentPath, name))).length)
  expect(sizes.reduce((sum, size) => sum + size)).toBeLessThanOrEqual(150_000)
})

it('finds a service by keyboard', async () => {
  await visit('')
  await see('All services are healthy')
  await card('Busiest services').getByText('single.marathon:80').waitFor()
  await page.keyboard.press('/')
  await page.getByRole('combobox').fill('sing')
  await expectAccessible()
  await page.keyboard.press('Enter')
  await see('navstar services show single.marathon:80')
})

it('drains the last backend after a token prompt and a warning, and shows its connections fall', async () => {
  const connect = 'exec 3<>/dev/tcp/single.marathon.l4lb.thisdcos.directory/80'
  const script = `until ${connect}; do sleep 0.1; done; echo open; read`
  const client = spawnOnHost(fixture.cluster.host('h3').sandbox, ['bash', '-c', script], {
    isClient: true,
  })
  await firstLine(client, 'open')
  await click('Drain 172.31.2.11:8080')
  await click('Drain')
  await page.getByLabel('Admin token').fill(fixture.url)
  await page.keyboard.press('Enter')
  await page.getByLabel('I accept').check()
  await expectAccessible()
  await click('Drain anyway')
  await card('Backends').getByText('all draining').waitFor()
  await see('1 open connection')
  client.stdin?.end()
  await see('0 open connections')
})

it('removes the token from the URL and uses it to undrain', async () => {
  await page.evaluate('sessionStorage.clear()')
  await page.goto('about:blank')
  streams.clear()
  await page.goto(fixture.url)
  await click('Undrain 172.31.2.11:8080')
  expect(page.url()).not.toContain('token')
  await click('Undrain')
  await card('Drains').waitFor({ state: 'detached' })
  await see('All services are healthy')
})

it('opens one event stream, and none while the page is hidden', async () => {
  for (const isHidden of [true, false]) {
    await page.evaluate(`Object.defineProperty(document, 'hidden', { value: ${isHidden}, configurable: true })
      document.dispatchEvent(new Event('visibilitychange'))`)
    await expect.poll(() => streams.size, { timeout: TIMEOUT_MS }).toBe(isHidden ? 0 : 1)
  }
})

it('separates a figure from its caption on a phone', async () => {
  await visit('')
  await see('new per second')
  await page.setViewportSize({ width: 390, height: 900 })
  const figure = page.locator('.figures dd').last()
  const [value, caption] = [
    await figure.locator('b').boundingBox(),
    await figure.locator('span').boundingBox(),
  ]
  expect(caption?.y).toBeGreaterThanOrEqual((value?.y ?? Infinity) + (value?.height ?? 0))
  await page.setViewportSize({ width: 1440, height: 900 })
})

it('finds a container of another host by search and in its network', async () => {
  const { cluster } = fixture
  await cluster.host('h2').overlay.attach('dcos', [])
  await cluster.host('h1').waitFor('/v1/navstar/cluster/tasks', (text) => text.includes('in-dcos'))
  await page.keyboard.press('/')
  await page.getByRole('combobox').fill('in-dc')
  await page.getByRole('option', { name: 'in-dcos on 10.99.0.2' }).click()
  await card('Tasks and containers').getByRole('cell', { name: 'in-dcos' }).waitFor()
  await visit('networks?name=dcos')
  await card('Containers in dcos').getByRole('cell', { name: 'in-dcos' }).waitFor()
  expect(await cluster.host('h1').navstar('networks', 'show', 'dcos')).toMatch(/in-dcos +10.99.0.2/)
})

it('shows the calls of a task to another host, and marks those that fail', async () => {
  const [h1, h2, h3] = [
    fixture.cluster.host('h1'),
    fixture.cluster.host('h2'),
    fixture.cluster.host('h3'),
  ]
  const launch = (host: typeof h1, name: string) =>
    host.launch({
      name,
      network: 'container',
      addresses: [host.addresses.container(2).ip],
      ports: [{ port: 9, vips: [`/${name}:80`] }],
    })
  await launch(h3, 'shop')
  await launch(h2, 'closed')
  startCalls(h3, h3.sandbox.container(2), ['single', 'closed'])
  await visit('map?name=shop')
  const rowOf = (text: string) => card('Calls').getByRole('row').filter({ hasText: text })
  await rowOf('shop.marathon:80 → single.marathon:80').getByText('ok').waitFor()
  await rowOf('shop.marathon:80 → closed.marathon:80').getByText('failing').waitFor()
  expect(await page.locator('.graph path.failing').count()).toBe(1)
  await expectAccessible()
  await visit('service?name=closed')
  await card('Callers').getByRole('cell', { name: 'shop.marathon' }).waitFor()
  await see('navstar connect closed.marathon:80')
  expect(await h1.navstar('services', 'show', 'single')).toMatch(
    /shop.marathon +task +10.99.0.3 +ok/,
  )
  await visit('')
})

it('reports a powered-off host within 3 s and shows its statistics as missing', async () => {
  const startMs = performance.now()
  const cause = page.getByRole('heading', { name: '10.99.0.3' })
  const untilNamed = async () => {
    // Playwright's built-in waiting polls only twice per second.
    await expect.poll(() => cause.count(), { timeout: TIMEOUT_MS }).toBeGreaterThan(0)
    return performance.now() - startMs
  }
  const [tookMs] = await Promise.all([untilNamed(), fixture.cluster.kill('h3')])
  expect(tookMs).toBeLessThanOrEqual(3_000)
  await card('Degraded services').getByText('web.marathon:80').waitFor()
  await see(/No statistics from 1 node: 10\.99\.0\.3/)
})

it.for([
  ['', 'Most likely cause'],
  ['services', 'single.marathon:80'],
  ['service?name=web', '1 of 3 backends is inactive'],
  ['nodes', 'this node'],
  ['node?host=10.99.0.2', 'Still to program'],
  ['networks?name=dcos', 'programmed'],
  ['names?name=web.marathon.l4lb.thisdcos.directory', 'from its own DNS records'],
] as const)('page #/%s shows "%s", and axe finds nothing', async ([route, text]) => {
  await visit(route)
  await see(text)
  await expectAccessible()
  expect(await page.getByText('could not be understood').count()).toBe(0)
})

it('shows that another node has nothing left to program', async () => {
  await visit('node?host=10.99.0.2')
  // The page reads the plan only on request, and the node may still be removing the lost host.
  const readPlan = async () => {
    const text = await card('Still to program').textContent()
    if (!text?.includes('matches the desired state')) await click('Check again')
    return text
  }
  await expect
    .poll(readPlan, { timeout: TIMEOUT_MS, interval: 1000 })
    .toContain('matches the desired state')
  await expectAccessible()
})

it('shows that the daemon is unreachable until it returns', async () => {
  const host = fixture.cluster.host('h1')
  await host.killDaemon()
  await see('No connection to the daemon')
  await fixture.cluster.startDaemon(host)
  await see('live from 10.99.0.1')
})

it('scrolls to the last of 10,000 services with a bounded number of elements', async () => {
  // Saves the time that h2 would need to program the services.
  await fixture.cluster.host('h2').killDaemon()
  await showManyServices(fixture)
  await page.evaluate(`document.querySelector('.long-table').scrollTo(0, 1e9)`)
  await see('bulk-9999')
  expect(await page.locator('*').count()).toBeLessThan(1_000)
  await page.getByRole('searchbox').fill('bulk-500')
  await see('bulk-5000')
  expect(page.url()).toContain('q=bulk-500')
})
