/** Which lookups of nonexistent names become reports, and how the overview explains them. */
import { expect, it } from 'vitest'
import { findWantedVip } from '../../src/dns/zones/short-names.ts'
import { VIP_DNS_ZONE } from '../../src/model/vip.ts'
import { UnknownNames } from '../../src/monitor/health/unknown-names.ts'
import { buildOverview } from '../../src/monitor/monitor.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { Scene } from './scene.ts'

it.each([
  [`wbe.marathon.${VIP_DNS_ZONE}`, 'corp.example', 'wbe.marathon'],
  [`wbe.marathon.${VIP_DNS_ZONE}`, 'thisdcos.directory', 'wbe.marathon'],
  [`printer.marathon.${VIP_DNS_ZONE}`, `marathon.${VIP_DNS_ZONE}`, undefined],
  [`example.com.marathon.${VIP_DNS_ZONE}`, 'corp.example', undefined],
  [`web.marathon.${VIP_DNS_ZONE}.corp.example`, 'corp.example', undefined],
])('a lookup of %s with search domain %s asks for %s', (name, domain, vip) => {
  expect(findWantedVip(name, [domain])).toBe(vip)
})

it('reports a name that keeps failing, and keeps it during a flood of others', () => {
  const tracker = new UnknownNames()
  const reports = [0, 1, 2, 3, 4].map((second) => {
    if (second > 1) for (let index = 0; index < 1000; index++) tracker.add(`a${index}`, 100)
    tracker.add('typo', 5)
    return tracker.update(second * 1000).map(({ service }) => service)
  })
  expect(reports[0]).toEqual([])
  expect(reports[4]).toEqual(['typo', 'a0', 'a1'])
})

it('suggests a similar name, and puts no shell syntax from a peer into the hint', async () => {
  const scene = new Scene(3, new VirtualClock())
  scene.launch('web', [1])
  scene.begin()
  const failing = ['wbe.marathon', '$(id)'].map((service) => ({ service, percent: 90, sinceMs: 0 }))
  scene.publishSummary(2, { failing })
  const { causes, verdict } = await buildOverview(scene.monitor)
  expect(causes[0]?.evidence).toContain(`Did you mean web.marathon.${VIP_DNS_ZONE}?`)
  expect(causes[0]?.hint).toContain(`navstar connect wbe.marathon.${VIP_DNS_ZONE}`)
  expect(causes[1]?.hint).toContain('navstar connect NAME')
  expect(verdict?.state).toBe('warning')
})
