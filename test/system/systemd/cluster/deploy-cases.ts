/** Deploys nginx under load on the tutorial's cluster. The clients are on host 1, and the replicas are not. */
import { describe, expect, test } from 'vitest'
import type { Lan } from '../../../../testbed/lan/lan.ts'
import { countDuring, startReplica, waitUntilListening } from '../../../../testbed/lan/replicas.ts'
import { POLL_OPTIONS } from './poll.ts'

const NO_FAILURES = { failedConnects: 0, failedLookups: 0 }

export function describeDeployments(getLan: () => Lan): void {
  const host = (number: number) => getLan().host(number)
  const read = async (number: number, script: string) => (await host(number).try(script)).output
  const load = { port: 80, perSecond: 40 }

  describe('a deployment', () => {
    test('uses a new replica only once it listens', async () => {
      const flags = '-l VIP_0=/scaled --expose 443'
      await startReplica(host(2), { name: 'scaled1', flags })
      const counts = await countDuring(host(1), { ...load, name: 'scaled' }, async () => {
        await host(3).sh(
          `docker run -d --network navstar --name scaled2 --hostname second ${flags} nginx sleep 600`,
        )
        await expect
          .poll(() => read(3, 'navstar tasks show scaled2'), POLL_OPTIONS)
          .toContain('does not listen')
        expect(await read(1, 'navstar services show scaled:80')).toContain('healthy')
        await host(3).sh('docker exec -d scaled2 nginx')
        await expect.poll(() => read(1, 'curl -s scaled'), POLL_OPTIONS).toBe('second')
      })
      expect(counts).toMatchObject({ ...NO_FAILURES, lostRequests: 0 })
      // The daemon caches its assessment of the cluster for a moment.
      await expect
        .poll(() => read(1, 'navstar services list'), { timeout: 10_000 })
        .not.toContain('scaled.docker:443')
    })

    test('keeps the name of a service without backends, and refuses its connections', async () => {
      const address = await host(1).sh('ask-glibc scaled')
      await Promise.all([host(2).sh('docker rm -f scaled1'), host(3).sh('docker rm -f scaled2')])
      await expect
        .poll(() => read(1, 'navstar services list'), POLL_OPTIONS)
        .not.toMatch(/scaled.*healthy/)
      expect(await host(1).sh('ask-glibc scaled')).toBe(address)
      expect(await host(1).try('curl -sm2 scaled')).toMatchObject({ exitCode: 7 })
    })

    test('uses the only replica before its first health check, unless that selects a primary', async () => {
      const check = '--health-cmd true --health-interval 1h'
      await startReplica(host(2), {
        name: 'primary',
        flags: `${check} -l VIP_0=/elected:80 -l VIP_0_STANDBY=true`,
      })
      await waitUntilListening(host(2), 'primary')
      await startReplica(host(2), {
        name: 'early',
        flags: `${check} --hostname early -l VIP_0=/checked:80`,
      })
      await expect.poll(() => read(1, 'curl -sm2 checked'), POLL_OPTIONS).toBe('early')
      expect(await host(1).try('curl -sm2 elected')).toMatchObject({ exitCode: 7 })
      await host(2).sh('docker rm -f primary early')
    })

    test('with a retry time moves the only replica without a failed connect, and shows the wait', async () => {
      const flags = '-l VIP_0=/moved:80 -l VIP_0_RETRY=30s'
      await startReplica(host(2), { name: 'moved1', flags })
      const move = async () => {
        await host(2).sh('docker rm -f moved1')
        await expect
          .poll(() => read(1, 'navstar status'), POLL_OPTIONS)
          .toContain('wait for a backend')
        await startReplica(host(3), { name: 'moved2', flags, delaySeconds: 1 })
        await waitUntilListening(host(3), 'moved2')
      }
      const target = { ...load, name: 'moved' }
      const fromHost = await countDuring(host(1), target, async () => {
        expect(await countDuring(host(1), { ...target, from: 'site' }, move)).toMatchObject(
          NO_FAILURES,
        )
      })
      expect(fromHost).toMatchObject(NO_FAILURES)
      expect(await host(1).sh('curl -s 127.0.0.1:62080/metrics')).toMatch(
        /^navstar_l4lb_retried_connects_total.*moved.* [1-9]/m,
      )
      await host(3).sh('docker rm -f moved2')
    })
  })
}
