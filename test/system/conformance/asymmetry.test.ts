/** Topologies in which the two directions of a connection could take different paths. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { ipIn } from '../../../testbed/network/ip-command.ts'
import { ADDRESSES, type Site, UPLINK } from './network.ts'
import { service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2, remote } = ADDRESSES
const FAMILIES = [4, 6] as const
const TO_CONTAINER = { 4: '11.8.0.1', 6: 'fd01:c::801' } as const
const TO_REMOTE = { 4: '11.8.0.2', 6: 'fd01:c::802' } as const
/** The addresses of the two ends of a link that a test adds. */
const NEAR = { 4: '10.97.0.1', 6: 'fd97::1' } as const
const FAR = { 4: '10.97.0.2', 6: 'fd97::2' } as const
const TIMEOUT_MS = 5_000

describe.each(FAMILIES)('the nftables dataplane with IPv%i', (family) => {
  const fixture = useDataplaneFixture({ kind: 'nftables' }, async (opened) => {
    for (const site of ['c1', 'remote'] as const) await opened.serve(site, 8080)
    await opened.put(
      ...(['tcp', 'udp'] as const).flatMap((protocol) => [
        service(protocol, [TO_CONTAINER[family], 80], [[c1[family], 8080]]),
        service(protocol, [TO_REMOTE[family], 80], [[remote[family], 8080]]),
      ]),
    )
  })

  const ipAt = (site: Site, ...lines: string[]) => ipIn(fixture().sandbox.namespace(site), lines)

  /** Connects two sites with the link `extra` until the test ends. */
  async function addLink(near: Site, far: Site): Promise<void> {
    const peer = fixture().sandbox.namespace(far)
    const suffix = family === 4 ? '/24 dev extra' : '/64 dev extra nodad'
    await ipAt(near, `link add name extra type veth peer name extra netns ${peer}`)
    onTestFinished(() => ipAt(near, 'link delete extra'))
    await ipAt(near, 'link set extra up', `address add ${NEAR[family]}${suffix}`)
    await ipAt(far, 'link set extra up', `address add ${FAR[family]}${suffix}`)
  }

  async function expectMasqueraded(client: Site): Promise<void> {
    for (const to of [tcp(TO_REMOTE[family], 80), udp(TO_REMOTE[family], 80)]) {
      const { exchange, error } = await fixture()
        .at(client)
        .visit({ ...to, timeoutMs: TIMEOUT_MS })
      expect(error, to.transport).toBeUndefined()
      expect(exchange?.client.address).toBe(UPLINK[family])
    }
  }

  it('passes direct connections of a backend that cross the host in one direction only', async () => {
    await addLink('remote', 'c1')
    await ipAt('remote', `route add ${c1[family]} via ${FAR[family]}`)
    for (const [client, server] of [
      ['remote', 'c1'],
      ['c1', 'remote'],
    ] as const) {
      const to = tcp(ADDRESSES[server][family], 8080)
      const localAddress = ADDRESSES[client][family]
      const { error } = await fixture()
        .at(client)
        .visit({ ...to, localAddress, timeoutMs: TIMEOUT_MS })
      expect(error, `from ${client}`).toBeUndefined()
    }
  })

  it('serves a guest to whose subnet the backend has no route', async () => {
    await ipAt('remote', `route add blackhole ${c2[family]}`)
    await expectMasqueraded('c2')
  })

  it('serves a client on a link that was added after the last reconciliation', async () => {
    await addLink('host', 'c3')
    await ipAt('c3', `route add ${TO_REMOTE[family]} via ${NEAR[family]} src ${FAR[family]}`)
    await expectMasqueraded('c3')
  })
})
