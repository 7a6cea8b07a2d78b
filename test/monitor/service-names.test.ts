import { expect, test } from 'vitest'
import { resolveServiceName, stripDomains } from '../../src/monitor/service-names.ts'

const ids = [
  'web.marathon:80',
  'dns.docker:53',
  'dns.docker:53/udp',
  'groupapp.marathon:80',
  'groupapp.marathon:81',
  '10.1.2.3:80',
]
const findIdsAt = (address: string) =>
  new Set(['11.0.0.1', 'fd01:c::1'].includes(address) ? ['web.marathon:80'] : [])
const resolve = (text: string) =>
  resolveServiceName(stripDomains(text, ['navstar.internal']), { ids, findIdsAt })

test.each([
  ...[
    'web',
    'WEB',
    'web:80',
    '/web:80',
    'web.marathon',
    'web.marathon:80/tcp',
    'web.navstar.internal.',
    'web.marathon.navstar.internal:80',
    'web.marathon.l4lb.thisdcos.directory:80',
    '11.0.0.1',
    '11.0.0.1:80',
    'fd01:c::1',
    '[fd01:c::1]:80',
  ].map((text) => [text, 'web.marathon:80']),
  ['dns', 'dns.docker:53'],
  ['dns:53/udp', 'dns.docker:53/udp'],
  ['/group/app:81', 'groupapp.marathon:81'],
  ['10.1.2.3', '10.1.2.3:80'],
])('%s names the service %s', (text = '', id) => {
  expect(resolve(text)).toBe(id)
})

test.each(['wbe', 'web:8080', '11.0.0.1:81'])('%s gets a suggestion', (text) => {
  expect(() => resolve(text)).toThrow(
    expect.objectContaining({ hint: expect.stringContaining('Did you mean web.marathon:80?') }),
  )
})

test('an ambiguous name lists its services', () => {
  expect(() => resolve('groupapp')).toThrow('may mean groupapp.marathon:80, groupapp.marathon:81')
})
