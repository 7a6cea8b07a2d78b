import { expect, it } from 'vitest'
import { FailureTracker } from '../../src/monitor/health/failure-tracker.ts'

it('reports an outage although a port scan has filled the table', () => {
  const tracker = new FailureTracker({ maxEpisodes: 100 })
  const scan = Array.from({ length: 100 }, (_, port) => `web:${port}`)
  tracker.update(new Map(scan.map((id) => [id, { attempts: 1, failures: 1 }])), 1000)
  const failing = tracker.update(new Map([['db:80', { attempts: 5, failures: 5 }]]), 2000)
  expect(failing).toMatchObject([{ service: 'db:80', percent: 90 }])
})
