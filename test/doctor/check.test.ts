import { expect, test } from 'vitest'
import { checkIpsec } from '../../src/doctor/doctor.ts'
import { FakeXfrm } from '../../testbed/fakes/xfrm.ts'

test('detects kernel support for ESP, and removes its probe SA', async () => {
  const able = new FakeXfrm()
  expect(await checkIpsec(able)).toMatchObject({ verdict: 'pass' })
  expect(able.made).toHaveLength(1)
  expect(await able.states(able.made[0]?.requestId ?? 0)).toEqual([])
  expect(await checkIpsec(new FakeXfrm({ hasEsp: false }))).toMatchObject({
    verdict: 'warn',
    found: 'no ESP with AES-GCM: EPROTONOSUPPORT',
    hint: expect.stringContaining('blocked'),
  })
})
