/** Shared tests of pending and refused connections, for dataplanes that do not count replies. */
import { expect, it } from 'vitest'
import type { Ip } from '../../../src/model/ip.ts'
import { formatEndpoint, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type DataplaneFixture, service, tcp } from './rig.ts'

const { c1, remote } = ADDRESSES

/** Tests a dataplane that reads conntrack. @param fixture must serve port 8080 on c1 */
export function itReportsPendingConnections(fixture: () => DataplaneFixture): void {
  it.each([
    { family: 4, vip: '11.8.9.1' },
    { family: 6, vip: 'fd01:c::891' },
  ] as const)(
    'reports the backend for which connections are pending, v$family',
    async ({ family, vip }) => {
      const nobody = `${remote[family]}9`
      const backends = [c1[family], nobody].map((address) => [address, 8080] as const)
      const served = {
        ...service('tcp', [vip, 80], backends),
        options: { algorithm: 'rr' } as const,
      }
      await fixture().put(served)
      const client = fixture().at('host')
      const visits = Promise.all(Array.from({ length: 6 }, () => client.visit(tcp(vip, 80))))
      const readPending = async () => {
        const rows = (await fixture().dataplane.healthCounters()).get(serviceKeyOf(served)) ?? []
        return new Map(rows.map((row) => [formatEndpoint(row), row.pendingConnections]))
      }
      const [answering = '', silent = ''] = served.backends.map(formatEndpoint)
      await expect.poll(readPending, { timeout: WAIT_TIMEOUT_MS }).toEqual(
        new Map([
          [answering, 0],
          [silent, 3],
        ]),
      )
      expect((await visits).filter(({ error }) => error === undefined)).toHaveLength(3)
    },
  )
}

const REFUSALS = (['host', 'c2', 'remote'] as const).flatMap((client) =>
  ([4, 6] as const).flatMap((family) =>
    (['host', 'c3', 'remote'] as const).map((backend) => ({ client, family, backend })),
  ),
)

/**
 * Tests a dataplane that records refusals.
 * @param fixture must serve port 8080 on c1
 * @param isSlow runs only some cells, for a kernel that updates its counters every two seconds
 */
export function itReportsRefusals(
  fixture: () => DataplaneFixture,
  { isSlow = false }: { readonly isSlow?: boolean } = {},
): void {
  const cells = REFUSALS.filter((_, index) => !isSlow || index % 7 === 1)
  it.each(cells)('reports that $backend refused $client, v$family', async (cell) => {
    const { client, family, backend } = cell
    const vip = family === 4 ? '11.8.10.1' : 'fd01:c::8a1'
    const refusing = ADDRESSES[backend][family]
    const backends = [c1[family], refusing].map((address, at) => [address, 8080 + at] as const)
    const served = { ...service('tcp', [vip, 80], backends), options: { algorithm: 'rr' } as const }
    await fixture().put(served)
    const told = async () => {
      const errors = []
      for (let count = 0; count < 2; count++) {
        errors.push((await fixture().at(client).visit(tcp(vip, 80))).error)
      }
      expect(errors.toSorted()).toEqual(['ECONNREFUSED', undefined])
      // A refusal is recorded for only one second, which a busy machine may miss.
      const rows = (await fixture().dataplane.healthCounters()).get(serviceKeyOf(served)) ?? []
      return rows.filter(({ isRefusing }) => isRefusing).map(formatEndpoint)
    }
    const expected = [formatEndpoint({ address: refusing as Ip, port: 8081 })]
    await expect.poll(told, { interval: 20, timeout: WAIT_TIMEOUT_MS }).toEqual(expected)
  })
}
