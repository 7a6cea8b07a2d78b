/** No daemon runs in these tests, so every wait is ended by the kernel's own timers. */
import { describe, expect, it } from 'vitest'
import type { Service } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { type BackendTuple, service, tcp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const VIPS = { 4: '11.0.0.1', 6: 'fd01:c::1' } as const
const [OPEN, CLOSED] = [8080, 8081]
const CLIENTS = ['host', 'c2'] as const

describe.each([{ kind: 'ebpf' }, { kind: 'nftables' }] as const)('retries on $kind', (variant) => {
  const fixture = useDataplaneFixture(variant, (opened) => opened.serve('remote', OPEN))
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
  const connectAll = () =>
    Promise.all(
      CLIENTS.flatMap((client) =>
        Object.values(VIPS).map(async (vip) => {
          const { error, exchange } = await fixture()
            .at(client)
            .visit({ ...tcp(vip, port), timeoutMs: 20_000 })
          return error ?? exchange?.server
        }),
      ),
    )
  const countWaiting = async () =>
    (await fixture().dataplane.rejections())
      .filter((each) => each.cause === 'retry' && each.port === port)
      .reduce((sum, { count }) => sum + count, 0)
  const all = (outcome: string) => Array(4).fill(outcome)

  it.each([
    ['finds no backend', 'waiting', undefined],
    ['is refused', 'ready', CLOSED],
  ] as const)('a connect that %s gets the next backend', async (_, retry, backendPort) => {
    port++
    await put(retry, 20, backendPort)
    const outcomes = connectAll()
    await expect.poll(countWaiting, { timeout: 10_000 }).toBe(4)
    await put('ready', 20, OPEN)
    expect(await outcomes).toEqual(all(`remote:${OPEN}`))
    expect(await countWaiting()).toBe(4)
  })

  it('a backend that keeps refusing fails the connect after the retry time', async () => {
    port++
    await put('ready', 2, CLOSED)
    expect(await connectAll()).toEqual(all('ECONNREFUSED'))
    expect(await countWaiting()).toBe(4)
  })

  it('a service without backends refuses at once after the retry time, and can be changed', async () => {
    port++
    await put('waiting', 2)
    expect(await connectAll()).toEqual(all('ECONNREFUSED'))
    const waited = await countWaiting()
    expect(await connectAll()).toEqual(all('ECONNREFUSED'))
    expect(await countWaiting()).toBe(waited)
    await put('ready', 2, OPEN)
    expect(await connectAll()).toEqual(all(`remote:${OPEN}`))
    await fixture().restart()
    expect(await fixture().plan()).toEqual([])
  })
})
