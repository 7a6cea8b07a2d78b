import { expect, test } from 'vitest'
import { EntryCache } from '../../../src/base/entry-cache.ts'
import { diffServices, formatOperation, formatService } from '../../../src/l4lb/dataplane/diff.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../../src/model/vip.ts'
import { service, servicesOf } from '../services.ts'

const WEB = { ...service('tcp/11.0.0.1/80', '10.0.0.1:8080'), name: 'web.marathon' }
const EMPTY = service('tcp/11.0.0.2/80')

test('plans a repair, then missing or changed services, then removals', () => {
  const entriesOf = (each: Service) => [
    { table: 'services', key: serviceKeyOf(each), value: formatService(each) },
  ]
  const held = new EntryCache<ServiceKey, Service>(entriesOf)
  const found = [service('tcp/11.0.0.1/80', '10.0.0.9:8080'), service('tcp/11.0.0.3/80')]
  const stray = { table: 'links', key: 'eth0', value: '' }
  held.loadObserved([
    ...found.flatMap((each) =>
      entriesOf(each).map((entry) => ({ ...entry, owner: serviceKeyOf(each) })),
    ),
    stray,
  ])
  const defects = ['table missing', 'route missing']
  const operations = diffServices({
    desired: servicesOf(EMPTY, WEB),
    programmed: held,
    defects,
    mayPrune: true,
  })
  expect(operations.map(formatOperation)).toEqual([
    'repair table missing; route missing',
    'put    tcp/11.0.0.2/80: no backends',
    'put    tcp/11.0.0.1/80 (web.marathon): 10.0.0.1:8080',
    'remove tcp/11.0.0.3/80',
    'remove 1 orphaned entries',
  ])
})

test.each([
  [[], 'no backends'],
  [['10.0.0.2:80', '10.0.0.1:80'], '10.0.0.1:80, 10.0.0.2:80'],
  [['10.0.0.1:80 x3', '[fd00::1]:80 x0'], '10.0.0.1:80 ×3, [fd00::1]:80 draining'],
])('backends %j are rendered as %j', (backends, expected) => {
  expect(formatService(service('tcp/11.0.0.1/80', ...backends))).toBe(expected)
})
