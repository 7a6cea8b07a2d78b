import { expect, test } from 'vitest'
import { navstar, serveRoutes } from '../run-navstar.ts'

test('waits until a VIP has the given number of backends', async () => {
  const id = 'web.docker:80'
  const counts = [undefined, 0, 1, 2]
  const api = await serveRoutes({
    '/v1/navstar/cluster/services': () => {
      const active = counts.shift()
      return { services: active === undefined ? [] : [{ id, backends: { active } }] }
    },
    '/v1/navstar/vips': () => ({ vips: [{ service: id, state: 'served' }] }),
  })
  const { status, stderr } = await navstar('services', 'wait', 'web', '--backends=2', api)
  expect(stderr.split('\n')).toEqual([
    'Waiting for web: it is no VIP yet.',
    'Waiting for web: no backend is ready.',
    'Waiting for web: it has 1 of 2 backends.',
  ])
  expect(status).toBe(0)
})

test.for(['0', 'two'])('refuses %s as the number of backends', async (count) => {
  const { status, stderr } = await navstar('services', 'wait', 'web', `--backends=${count}`)
  expect(stderr).toContain('--backends 2')
  expect(status).toBe(64)
})
