/**
 * Tests upgrades that are interrupted by a power loss, which discards unsynced writes.
 * `POWER_LOSSES=20` is the long form.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { seed } from '../../../../dev/seed.ts'
import { seededRandom } from '../../../../src/base/random.ts'
import { HANGING_READY_CHECK, makeTree } from '../../../../testbed/lan/releases.ts'
import { requireFeature } from '../../../feature.ts'
import { PackageHost, SERVICES } from './package-host.ts'

const RANDOM_LOSSES = Number(process.env['POWER_LOSSES'] ?? 0)
const POLL_OPTIONS = { timeout: 60_000, interval: 100 } as const

test('after a power loss the old version serves, or the new one if it passed its checks', async (ctx) => {
  for (const feature of ['root', 'systemd', 'loop'] as const) await requireFeature(ctx, feature)
  const host = await PackageHost.create()
  onTestFinished(() => host.close())
  const installer = async (version: string) => `'${await makeTree(host.folder, version)}/install'`
  const afterLoss = async () => {
    await host.powerCycle()
    await expect.poll(() => host.askWeb(), POLL_OPTIONS).toBe('hello')
    return (await host.versions()).join()
  }
  await host.powerCycle()
  await host.sh(
    'mkdir /etc/navstar; cat >/etc/navstar/services.yaml; sync /etc/navstar/*',
    SERVICES,
  )
  await host.sh(await installer('1.0'))

  const upgrade = await installer('2.0')
  const stuck = await makeTree(host.folder, '1.1', HANGING_READY_CHECK)
  await host.sh(`systemd-run '${stuck}/install'`)
  await expect.poll(() => host.versions(), POLL_OPTIONS).toContain('1.1')
  expect(await afterLoss()).toBe('1.0')

  const startMs = performance.now()
  await host.sh(upgrade)
  const upgradeMs = performance.now() - startMs
  let running = await afterLoss()
  expect(running).toBe('2.0')

  const random = seededRandom(seed)
  for (let loss = 0; loss < RANDOM_LOSSES; loss++) {
    const [old, next, afterMs] = [running, `3.${loss}`, random.next() * 1.2 * upgradeMs]
    await host.sh(`systemd-run ${await installer(next)}`)
    await sleep(afterMs)
    running = await afterLoss()
    console.log(`${old} to ${next}, power lost after ${Math.round(afterMs)} ms: ${running} serves`)
    expect([old, next]).toContain(running)
  }
})
