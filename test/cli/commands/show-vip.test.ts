import { expect, test } from 'vitest'
import type { VipDetails } from '../../../src/api/routes/vips.ts'
import { formatLatency, formatVip } from '../../../src/cli/commands/vip-details.ts'

const VIP: VipDetails = {
  service: 'web.marathon:80',
  name: 'web.marathon.l4lb.thisdcos.directory',
  protocol: 'tcp',
  address: '11.0.0.37:80',
  state: 'served',
  options: 'algorithm=maglev',
  unsupported: ['algorithm: it knows random'],
  backends: [
    {
      address: '10.0.0.1:8080',
      state: 'active',
      reason: 'it is healthy',
      share: 1,
      connections: 1200,
      failures: 0,
      bytesToBackend: 1_500_000,
      connectTimes: [0, 0, 0, 0, 0, 0, 98, 0, 0, 0, 0, 2],
    },
    {
      address: '10.0.0.2:8080',
      state: 'draining',
      reason: 'its node is suspect',
      share: 0,
      forSeconds: 300,
    },
  ],
}

test('shows a VIP with its backends, and omits columns without counters', () => {
  const lines = formatVip({ dataplane: 'ebpf', vips: [VIP] }).split('\n')
  expect(lines.slice(0, 3)).toEqual([
    'tcp 11.0.0.37:80  web.marathon.l4lb.thisdcos.directory  served by ebpf',
    '  options: algorithm=maglev',
    '  unsupported algorithm: it knows random',
  ])
  const cells = lines.slice(3).map((line) => line.trim().split(/ {2,}/).join(' | '))
  expect(cells).toEqual([
    'backend | state | share | state age | connections | failed | sent | connect p50 | p99 | reason',
    '10.0.0.1:8080 | active | 100 % | since start | 1200 | 0 | 1.5 MB | ≤ 64 µs | ≤ 2.05 ms | it is healthy',
    '10.0.0.2:8080 | draining | 0 % | 5 min | - | - | - | - | - | its node is suspect',
  ])
})

test('warns if connections are rejected', () => {
  const vip = { ...VIP, backends: VIP.backends.slice(1) }
  const text = formatVip({ dataplane: 'ebpf', vips: [vip] })
  expect(text).toContain('no backend is active: connections are rejected')
})

test.each([
  [undefined, 0.5, undefined],
  [[0, 0], 0.5, undefined],
  [[1], 0.99, '≤ 1 µs'],
  [[1, 1], 0.5, '≤ 1 µs'],
  [[1, 1], 0.51, '≤ 2 µs'],
  [[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5], 0.5, '≤ 1.02 ms'],
])('the percentile of %j at %d is %s', (counts, share, text) => {
  expect(formatLatency(counts, share)).toBe(text)
})
