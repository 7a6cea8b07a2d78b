/**
 * Tests that connections to draining or removed backends are terminated when the drain time ends.
 */
import { describe, expect, it } from 'vitest'
import type { Protocol } from '../../../src/model/port.ts'
import type { DrainPolicy } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { openFlow, probeFlow } from './outcomes.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type BackendTuple, type ClientSite, DATAPLANES, service, tcp, udp } from './rig.ts'
import type { Destination } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2 } = ADDRESSES

/** The client's outcome after the drain time. A UDP flow moves to another backend. */
const OUTCOMES = {
  ebpf: { tcp: /^(ECLOSED|ECONNABORTED|ECONNRESET|EPIPE)$/, udp: /^c2:8080$/ },
  nftables: { tcp: /^(ECLOSED|ECONNRESET|EPIPE)$/, udp: /^c2:8080$/ },
  // IPVS rejects the first datagram after the backend is deleted. The next one would be rebalanced.
  ipvs: { tcp: /^(ECLOSED|ECONNRESET|EPIPE)$/, udp: /^(c2:8080|EPERM)$/ },
} as const

describe.each(DATAPLANES)('the %s dataplane terminates connections', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
  })

  const open = (flow: string, site: ClientSite, to: Destination) =>
    openFlow(fixture(), flow, { client: site, ...to, timeoutMs: 2000 })
  const outcomeOf = (flow: string, site: ClientSite) => probeFlow(fixture(), flow, site)

  it.each([
    { what: 'reset', drain: 'reset', protocol: 'tcp' },
    { what: 'a second', drain: 1, protocol: 'tcp' },
    { what: 'reset', drain: 'reset', protocol: 'udp' },
    { what: 'a second', drain: 1, protocol: 'udp' },
  ] as const)('of a draining backend, by $protocol after: $what', async ({ drain, protocol }) => {
    const address = `11.5.2.${drain === 1 ? 1 : 2}`
    const to = destination(protocol, address)
    const put = (...backends: BackendTuple[]) =>
      fixture().put({ ...service(protocol, [address, 80], backends), options: { drain } })
    await put([c1[4], 8080])
    const flow = `${drain} ${protocol}`
    await open(`${flow} doomed`, 'host', to)
    await open(`${flow} direct`, 'host', destination(protocol, c1[4], 8080))
    await put([c1[4], 8080, 0], [c2[4], 8080])
    if (drain === 1) expect(await outcomeOf(`${flow} doomed`, 'host')).toBe('c1:8080')
    expect(await open(`${flow} kept`, 'host', to)).toBe('c2:8080')
    const ending = () => outcomeOf(`${flow} doomed`, 'host')
    await expect
      .poll(ending, { interval: 10, timeout: WAIT_TIMEOUT_MS })
      .toMatch(OUTCOMES[kind][protocol])
    expect(await outcomeOf(`${flow} kept`, 'host')).toBe('c2:8080')
    expect(await outcomeOf(`${flow} direct`, 'host')).toBe('c1:8080')
  })

  it('but not those of a backend that returned in time or that drains gracefully', async () => {
    const put = (address: string, drain: DrainPolicy, weight: number) => {
      const served = service('tcp', [address, 80], [[c1[4], 8080, weight]])
      return fixture().put({ ...served, options: { drain } })
    }
    // The last flow expires. Once it is terminated, the other drain times have passed too.
    const cases = [
      ['back', '11.5.3.1', () => put('11.5.3.1', 1, 1)],
      ['graceful', '11.5.3.2', () => put('11.5.3.2', 'graceful', 0)],
      ['doomed', '11.5.3.3', () => undefined],
    ] as const
    for (const [name, address, saveIt] of cases) {
      await put(address, 1, 1)
      await open(`finish ${name}`, 'c2', tcp(address, 80))
      await put(address, 1, 0)
      await saveIt()
    }
    const ending = () => outcomeOf('finish doomed', 'c2')
    await expect.poll(ending, { interval: 10, timeout: WAIT_TIMEOUT_MS }).not.toBe('c1:8080')
    expect(await outcomeOf('finish back', 'c2')).toBe('c1:8080')
    expect(await outcomeOf('finish graceful', 'c2')).toBe('c1:8080')
  })

  it('of a removed backend when its drain time ends', async () => {
    const served = service('tcp', ['11.5.4.1', 80], [[c1[4], 8080]])
    await fixture().put({ ...served, options: { drain: 1 } })
    await open('late', 'host', tcp('11.5.4.1', 80))
    await open('direct', 'host', tcp(c1[4], 8080))
    await fixture().remove(served)
    expect(await outcomeOf('late', 'host')).toBe('c1:8080')
    const ending = () => outcomeOf('late', 'host')
    await expect.poll(ending, { interval: 10, timeout: WAIT_TIMEOUT_MS }).not.toBe('c1:8080')
    expect(await outcomeOf('direct', 'host')).toBe('c1:8080')
  })
})

function destination(protocol: Protocol, address: string, port = 80): Destination {
  return protocol === 'tcp' ? tcp(address, port) : udp(address, port)
}
