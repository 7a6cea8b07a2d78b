/**
 * `node dev/screenshot.ts` captures `docs/guides/ui.png`, the overview page during a real outage.
 * It needs root and takes three minutes.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { addServices, openUiFixture } from '../test/system/browser/fixture.ts'
import { createSandbox } from '../testbed/sandbox/sandbox.ts'
import { startBackgroundTraffic } from '../testbed/ui/traffic.ts'

const SERVICES = {
  h1: ['search', 'accounts'],
  h2: ['search', 'checkout', 'images'],
  h3: ['accounts', 'checkout', 'images'],
  h4: ['checkout', 'payments'],
}
/** The duration of healthy traffic before the outage, which fills the charts. */
const HEALTHY_MS = 120_000
const OUTAGE_MS = 20_000

const owned = await createSandbox(`s${process.pid.toString(36)}`)
try {
  const { cluster, page, url, closeBrowser } = await openUiFixture(owned.sandbox, 4)
  for (const [host, names] of Object.entries(SERVICES)) await addServices(cluster.host(host), names)
  startBackgroundTraffic(cluster, ['web', ...new Set(Object.values(SERVICES).flat())]).close()
  await sleep(HEALTHY_MS)
  await cluster.kill('h4')
  await page.setViewportSize({ width: 1280, height: 908 })
  await page.goto(url)
  await sleep(OUTAGE_MS)
  await page.getByText('Most likely cause').waitFor()
  await page.screenshot({ path: join(import.meta.dirname, '../docs/guides/ui.png') })
  await closeBrowser()
} finally {
  await owned.close()
}
