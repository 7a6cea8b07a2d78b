import { describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import type { BackendStats } from '../../../src/l4lb/dataplane/dataplane.ts'
import { formatEndpoint, type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c3, remote } = ADDRESSES

describe('statistics of the nftables dataplane', () => {
  const fixture = useDataplaneFixture({ kind: 'nftables' }, async (opened) => {
    for (const site of ['host', 'c1', 'c3', 'remote'] as const) await opened.serve(site, 8080)
  })

  async function rowOf(served: Service, address: string): Promise<BackendStats | undefined> {
    const rows = (await fixture().dataplane.statistics()).get(serviceKeyOf(served)) ?? []
    return rows.find((row) => row.address === address)
  }

  const cells = (['host', 'c2', 'remote'] as const).flatMap((client) =>
    ([4, 6] as const).flatMap((family) =>
      (['host', 'c1', 'remote'] as const).map((backend) => ({ client, family, backend })),
    ),
  )
  it.each(cells)('count connections of $client to $backend once, v$family', async (cell) => {
    const { client, family, backend } = cell
    const number = cells.indexOf(cell) + 1
    const vip = family === 4 ? `11.7.20.${number}` : `fd01:c::7:${number}`
    const address = ADDRESSES[backend][family]
    const ports = ['tcp', 'udp'] as const
    for (const protocol of ports)
      await fixture().put(service(protocol, [vip, 80], [[address, 8080]]))
    expect((await fixture().at(client).visits(tcp(vip, 80), 7)).errors).toEqual({})
    expect((await fixture().at(client).visits(udp(vip, 80), 5)).errors).toEqual({})
    for (const [protocol, connections] of [['tcp', 7] as const, ['udp', 5] as const]) {
      const served = service(protocol, [vip, 80], [[address, 8080]])
      expect(await rowOf(served, address), protocol).toMatchObject({ connections, failures: 0 })
    }
  })

  it('count refused connections as failures', async () => {
    const served = service('tcp', ['11.7.21.1', 80], [[c1[4], 9]])
    await fixture().put(served)
    const { errors } = await fixture().at('host').visits(tcp('11.7.21.1', 80), 20)
    expect(errors).toEqual({ ECONNREFUSED: 20 })
    expect(await rowOf(served, c1[4])).toMatchObject({ connections: 20, failures: 20 })
  })

  it.each([
    { probeFlow: 'is avoided', number: 1, left: [[remote[4], 8080, 0]] },
    { probeFlow: 'is gone', number: 2, left: [] },
  ] as const)('free the ports that waited for a backend that $fate', async ({ number, left }) => {
    const vip = [`11.7.23.${number}`, 80] as const
    const localPort = 20_000 + number
    const to = { ...tcp(...vip), localPort }
    const client = fixture().at('host')
    const onRemote = (line: string) =>
      execCommand('nsenter', [`--net=${fixture().sandbox.namespacePath('remote')}`, 'nft', line])
    await fixture().put(service('tcp', vip, [[remote[4], 8080]]))
    await client.call({ call: 'open', flow: `open ${number}`, ...tcp(...vip) })
    await client.say(`open ${number}`) // Reads the server's greeting.
    const rule = `type filter hook input priority 0; tcp sport ${localPort} drop`
    await onRemote(`table inet silence${number} { chain input { ${rule}; }; }`)
    expect((await client.visit({ ...to, timeoutMs: 200 })).error).toBe('ETIMEDOUT')
    await fixture().put(service('tcp', vip, [[c1[4], 8080], ...left]))
    await fixture().dataplane.healthCounters()
    expect((await client.visit({ ...to, timeoutMs: 200 })).error).toBe('ETIMEDOUT')
    const serverAfterLook = async () => {
      await fixture().dataplane.healthCounters()
      return (await client.visit({ ...to, timeoutMs: 500 })).exchange?.server
    }
    await expect.poll(serverAfterLook, { timeout: WAIT_TIMEOUT_MS }).toBe('c1:8080')
    expect(await client.say(`open ${number}`)).toMatchObject({ server: 'remote:8080' })
  })

  it('stay constant for a draining backend, and survive restarts and service changes', async () => {
    const to = tcp('11.7.22.1', 80)
    const weighted = (weight: number) =>
      service(
        'tcp',
        ['11.7.22.1', 80],
        [
          [c1[4], 8080, weight],
          [c3[4], 8080],
        ],
      )
    await fixture().put(weighted(1))
    await fixture().at('host').visits(to, 50)
    const { connections = 0 } = (await rowOf(weighted(1), c1[4])) ?? {}
    expect(connections).toBeGreaterThan(0)
    await fixture().put(weighted(0))
    await fixture().dataplane.close()
    fixture().adopt(await fixture().openDataplane())
    expect(await fixture().plan()).toEqual([])
    const { servers } = await fixture().at('host').visits(to, 100)
    expect(servers).toEqual({ 'c3:8080': 100 })
    const rows = (await fixture().dataplane.statistics()).get(serviceKeyOf(weighted(0))) ?? []
    expect(new Map(rows.map((row) => [formatEndpoint(row), row.connections]))).toEqual(
      new Map([
        [`${c1[4]}:8080`, connections],
        [`${c3[4]}:8080`, 150 - connections],
      ]),
    )
  })
})
