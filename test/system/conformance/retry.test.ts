/** No daemon runs in these tests, so every wait is ended by the kernel's own timers. */
import { describe, expect, it } from 'vitest'
import type { Service } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { type BackendTuple, DATAPLANES, service, tcp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const VIPS = { 4: '11.0.0.1', 6: 'fd01:c::1' } as const
const [OPEN, CLOSED] = [8080, 8081]
/** A site's agent makes one connection at a time, so each case runs twice with the families swapped. */
const CLIENTS = [
  { host: 4, c2: 6 },
  { host: 6, c2: 4 },
] as const

describe.each(DATAPLANES)('retries on %s', (kind) => {
  const fixture = useDataplaneFixture({ kind }, (opened) => opened.serve('remote', OPEN))
  let port = 80

  const put = (retry: 'ready' | 'waiting', retrySeconds: number, backendPort?: number) =>
    fixture().put(
      ...([4, 6] as const).map((family): Service => {
        const backends: BackendTuple[] = backendPort
          ? [[ADDRESSES.remote[family], backendPort]]
          : []
        return {
          ...service('tcp', [VIPS[family], port], backends),
          retry,
          options: { retrySeconds },
        }
      }),
    )
  const connect = (clients: (typeof CLIENTS)[number]) =>
    Promise.all(
      (['host', 'c2'] as const).map(async (site) => {
        const destination = { ...tcp(VIPS[clients[site]], port), timeoutMs: 20_000 }
        const { error, exchange } = await fixture().at(site).visit(destination)
        return error ?? exchange?.server
      }),
    )
  const countWaiting = async () =>
    (await fixture().dataplane.rejections())
      .filter((each) => each.cause === 'retry' && each.port === port)
      .reduce((sum, { count }) => sum + count, 0)
  const [SERVED, REFUSED] = [Array(2).fill(`remote:${OPEN}`), Array(2).fill('ECONNREFUSED')]

  it.each([
    ['finds no backend', 'waiting', undefined],
    ['is refused', 'ready', CLOSED],
  ] as const)('a connect that %s gets the next backend', async (_, retry, backendPort) => {
    for (const clients of CLIENTS) {
      port++
      await put(retry, 20, backendPort)
      const outcomes = connect(clients)
      await expect.poll(countWaiting, { timeout: 10_000 }).toBe(2)
      await put('ready', 20, OPEN)
      expect(await outcomes).toEqual(SERVED)
      expect(await countWaiting()).toBe(2)
    }
  })

  it('a backend that keeps refusing fails the connect after the retry time', async () => {
    port++
    await put('ready', 2, CLOSED)
    expect(await connect(CLIENTS[0])).toEqual(REFUSED)
    expect(await countWaiting()).toBe(2)
    if (kind === 'ipvs') return // It counts each SYN as a connection, and no failures.
    const statistics = await fixture().dataplane.statistics()
    const used = [...statistics].flatMap(([key, rows]) => (key.endsWith(`/${port}`) ? rows : []))
    expect(used).toMatchObject(Array(2).fill({ connections: 1, failures: 1 }))
  })

  it('a service without backends refuses at once after the retry time, and can be changed', async () => {
    port++
    await put('waiting', 2)
    expect(await connect(CLIENTS[0])).toEqual(REFUSED)
    const waited = await countWaiting()
    expect(await connect(CLIENTS[1])).toEqual(REFUSED)
    // With IPVS, the daemon ends the service's wait, and the kernel only that of each connect.
    expect(await countWaiting()).toBe(kind === 'ipvs' ? waited + 2 : waited)
    await put('ready', 2, OPEN)
    expect(await connect(CLIENTS[0])).toEqual(SERVED)
    await fixture().restart()
    expect(await fixture().plan()).toEqual([])
  })
})
