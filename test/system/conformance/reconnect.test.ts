import { describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { openPinnedMap } from '../../../src/kernel/bpf.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { serveAndDie } from './dataplane-process.ts'
import { ADDRESSES, SITES } from './network.ts'
import { openFlow, probeFlow } from './outcomes.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type ClientSite, type DataplaneFixture, service, udp } from './rig.ts'
import type { Destination } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2 } = ADDRESSES

describe('the ebpf dataplane reconnects UDP sockets', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, async (opened) => {
    for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
  })

  const open = (flow: string, site: ClientSite, to: Destination) =>
    openFlow(fixture(), flow, { client: site, ...to })
  const outcomeOf = (flow: string, site: ClientSite) => probeFlow(fixture(), flow, site)

  it('of a removed backend only, in every namespace', async () => {
    const only = (address: string, backend: string) =>
      service('udp', [address, 80], [[backend, 8080]])
    await fixture().put(
      only('11.5.0.1', c1[4]),
      only('11.5.0.2', c1[4]),
      only('fd01:c::501', c1[6]),
    )
    const doomed = [
      ['host', udp('11.5.0.1', 80)],
      ['c2', udp('11.5.0.1', 80)],
      ['c3', udp('::ffff:11.5.0.1', 80)],
      ['c2', udp('fd01:c::501', 80)],
    ] as const
    const kept = [
      ['host', udp('11.5.0.2', 80)],
      ['c3', udp('11.5.0.2', 80)],
      ['c2', udp(c1[4], 8080)],
      ['c2', udp(c1[6], 8080)],
    ] as const
    for (const [index, [site, to]] of doomed.entries()) await open(`doomed ${index}`, site, to)
    for (const [index, [site, to]] of kept.entries()) await open(`kept ${index}`, site, to)
    await open('moves', 'c2', udp('11.5.0.1', 80, false))
    expect(await connected(fixture(), 'udp')).toBe(doomed.length + kept.length)

    await fixture().put(only('11.5.0.1', c2[4]), only('fd01:c::501', c2[6]))
    const left = () => connected(fixture(), 'udp')
    await expect.poll(left, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toBe(kept.length)
    for (const [index, [site]] of doomed.entries()) {
      expect(await outcomeOf(`doomed ${index}`, site)).toBe('c2:8080')
    }
    for (const [index, [site]] of kept.entries()) {
      expect(await outcomeOf(`kept ${index}`, site)).toBe('c1:8080')
    }
    expect(await outcomeOf('moves', 'c2')).toBe('c2:8080')
    for (const map of ['origins', 'flows'] as const) {
      expect(await entriesWith(fixture(), map, [c1[4], '11.5.0.1']), map).toBe(0)
    }
  })

  it('when the service is removed', async () => {
    const served = service('udp', ['11.5.1.1', 80], [[c1[4], 8080]])
    await fixture().put(served)
    await open('removed', 'c2', udp('11.5.1.1', 80))
    await fixture().remove(served)
    await expect
      .poll(() => outcomeOf('removed', 'c2'), { interval: 1, timeout: WAIT_TIMEOUT_MS })
      .toBe('ECONNREFUSED')
  })

  it('that a crashed daemon left behind', async () => {
    const served = service('udp', ['11.5.1.2', 80], [[c1[4], 8080]])
    await fixture().put(served)
    await open('left', 'c2', udp('11.5.1.2', 80))
    await open('same', 'c2', udp(c1[4], 8080))
    await fixture().dataplane.close()
    const moved = service('udp', ['11.5.1.2', 80], [[c2[4], 8080]])
    await serveAndDie(fixture(), [moved])
    fixture().adopt(await fixture().openDataplane())
    await fixture().put(moved)
    await expect
      .poll(() => outcomeOf('left', 'c2'), { interval: 1, timeout: WAIT_TIMEOUT_MS })
      .toBe('c2:8080')
    expect(await outcomeOf('same', 'c2')).toBe('c1:8080')
  })

  it('and still reports their VIP after very many other sockets have connected', async () => {
    await fixture().put(service('udp', ['11.5.1.3', 80], [[c1[4], 8080]]))
    await open('idle', 'c2', udp('11.5.1.3', 80))
    const origins = await openPinnedMap(pin(fixture(), 'origins'))
    // Simulates the kernel evicting the oldest entries.
    await origins.delete((await origins.dump()).keys)
    origins.close()
    expect((await fixture().at('c2').say('idle')).source).toEqual({ address: '11.5.1.3', port: 80 })
  })
})

/** Lists the sockets of a protocol that are connected to container 1, in all namespaces. */
async function connected(
  { sandbox: places }: DataplaneFixture,
  protocol: 'tcp' | 'udp',
): Promise<number> {
  const counts = SITES.map(async (site) => {
    const namespace = `--net=${places.namespacePath(site)}`
    const option = protocol === 'tcp' ? '-Htn' : '-Hun'
    const listed = await execCommand('nsenter', [namespace, 'ss', option, 'state', 'established'])
    const lines = listed
      .split('\n')
      .filter((line) => /(172\.30\.0\.11|fd30::11)\]?:8080\s*$/.test(line))
    return lines.length
  })
  return (await Promise.all(counts)).reduce((sum, count) => sum + count)
}

/** Counts the entries of a flow map that contain these IPv4 addresses. */
async function entriesWith(
  fixture: DataplaneFixture,
  name: 'origins' | 'flows',
  addresses: readonly string[],
): Promise<number> {
  const map = await openPinnedMap(pin(fixture, name))
  const { keys, values } = await map.dump()
  map.close()
  const texts = Array.from({ length: keys.length / 32 }, (_, at) =>
    Buffer.concat([
      keys.subarray(at * 32, at * 32 + 32),
      values.subarray(at * 20, at * 20 + 20),
    ]).toString('hex'),
  )
  const wanted = addresses.map((text) => Buffer.from(text.split('.').map(Number)).toString('hex'))
  return texts.filter((text) => wanted.every((address) => text.includes(address))).length
}

function pin({ sandbox: places }: DataplaneFixture, name: string): string {
  return `${places.pinDirectory}/${LAYOUT_VERSION}/${name}`
}
