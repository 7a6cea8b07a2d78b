import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { silentLog } from '../../../src/base/log.ts'
import { http } from '../../../src/base/net.ts'
import { FileTasks, HealthChecker } from '../../../src/discovery/file/file.ts'
import type { StaticBackend } from '../../../src/discovery/file/parser.ts'
import { TaskSource } from '../../../src/discovery/source.ts'
import { port } from '../../l4lb/records.ts'
import { LOOPBACK } from '../../loopback.ts'
import { tickClock } from '../../tick-clock.ts'

test('a backend is unhealthy after two failures, a new one after the first', async ({ signal }) => {
  let goodPath = '/a'
  const server = http.createServer(({ url }, answer) =>
    answer.writeHead(url === goodPath ? 200 : 503).end(),
  )
  onTestFinished(() => void server.close())
  await once(server.listen(0, LOOPBACK), 'listening')
  const kinds = [
    { kind: 'http', path: '/a' },
    { kind: 'http', path: '/b' },
    { kind: 'tcp' },
    undefined,
  ] as const
  const backends = kinds.map(
    (check, index): StaticBackend => ({
      name: `web${index}`,
      vipPort: port(80),
      protocol: 'tcp',
      check,
      address: LOOPBACK,
      port: port((server.address() as AddressInfo).port),
    }),
  )
  const checks = new HealthChecker(silentLog)
  const source = new TaskSource({ clock: tickClock, log: silentLog }, 'services', 'services.yaml')
  const tasks = new FileTasks(source, checks)
  const entries = backends.map((each) => [each])
  const round = async () => {
    await (tasks.hasChecks ? tasks.recheck(signal) : tasks.replace(entries, signal))
    return [...source.tasks.snapshot.rows.values()].map(({ health }) => health === 'healthy')
  }
  expect(await round()).toEqual([true, false, true, true])
  goodPath = '/b'
  expect(await round()).toEqual([true, true, true, true])
  expect(await round()).toEqual([false, true, true, true])
  await tasks.replace(
    backends.map((each) => [{ ...each }]),
    signal,
  )
  expect([...source.tasks.snapshot.rows.values()][0]?.health, 'after an edit').toBe('unhealthy')
  server.close()
  await round()
  expect(await round()).toEqual([false, false, false, true])
})
