import { expect, test } from 'vitest'
import { explainPort } from '../../../src/l4lb/labels/local-backends.ts'
import type { ReportedPort, ReportedTask } from '../../../src/model/task.ts'
import { ip, port, RULES, task } from '../records.ts'

const WEB: ReportedPort = { protocol: 'tcp', port: port(80), vips: ['/web:80'] }
const NAMED: Partial<ReportedPort> = { hostPort: port(31000), name: 'http' }
const FITS = 'no address of the task fits'

test.for<readonly [name: string, Partial<ReportedTask>, Partial<ReportedPort>, expected: RegExp]>([
  ['a healthy task', {}, {}, /^tcp 80: backend at 9\.0\.1\.5:80, the task runs and is healthy$/],
  ['a mapped port', {}, NAMED, /^tcp 80 \(host port 31000, http\): backend at 10\.0\.0\.1:31000,/],
  ['no label', {}, { vips: [] }, /: none at , it has no VIP label$/],
  [
    'a task that is killed',
    { phase: 'killing' },
    {},
    /: draining at .* is being killed, .* no other backend$/,
  ],
  ['an unhealthy task', { health: 'unhealthy' }, {}, /: draining at .*unhealthy$/],
  ['an unchecked task', { health: 'unchecked' }, {}, /: draining at .*no result yet$/],
  ['a task that ended', { phase: 'other' }, {}, /: none at , .*does not report it as running$/],
  ['a label that is none', {}, { vips: ['web'] }, /: none at , .*it has no port$/],
  ['another family', {}, { vips: ['[fd00::7]:80'] }, new RegExp(`: none at , .*${FITS}$`)],
])('%s is explained', ([, fields, given, expected]) => {
  const ports = [{ ...WEB, ...given }]
  const verdicts = explainPort(task({ addresses: [ip('9.0.1.5')], ...fields, ports }), RULES)
  const texts = verdicts.map((each) => {
    return `${each.port}: ${each.verdict} at ${each.endpoints.join()}, ${each.reason}`
  })
  expect(texts).toEqual([expect.stringMatching(expected)])
})

test('explains each label of a port separately', () => {
  const ports = [{ ...WEB, vips: ['/web:80', 'web'] }]
  expect(explainPort(task({ ports }), RULES).map(({ vip, verdict }) => [vip, verdict])).toEqual([
    ['/web:80', 'backend'],
    ['web', 'none'],
  ])
})
