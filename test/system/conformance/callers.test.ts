/** The counters per client and VIP, in the real kernel. The backend is on another host. */
import { describe, expect, it } from 'vitest'
import { CALLER_IDLE_MS } from '../../../src/model/caller.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2, remote } = ADDRESSES
const CLOSED_PORT = 8099

/** Returns `[attempts, failures]` of the client with this address, or of the host without one. */
async function countsOf({ dataplane }: DataplaneFixture, served: Service, address?: string) {
  const rows = ((await dataplane.callers?.(0)) ?? []).filter(
    ({ key, client: { addresses } }) =>
      key === serviceKeyOf(served) &&
      (address ? addresses.some((each) => each === address) : addresses.length === 0),
  )
  return (['attempts', 'failures'] as const).map((name) =>
    rows.reduce((sum, row) => sum + row[name], 0),
  )
}

describe.each(['ebpf', 'nftables'] as const)('callers on dataplane %s', (kind) => {
  const fixture = useDataplaneFixture({ kind }, (opened) => opened.serve('remote', 8080))

  describe.each([
    { family: 4, vip: '11.7.0.1' },
    { family: 6, vip: 'fd01:c::701' },
  ] as const)('IPv$family', ({ family, vip }) => {
    it.each([tcp(vip, 80), udp(vip, 81), udp(vip, 82, false)])(
      'are counted separately: $transport',
      async (to) => {
        const protocol = to.transport === 'tcp' ? 'tcp' : 'udp'
        const served = service(protocol, [vip, to.port], [[remote[family], 8080]])
        await fixture().put(served)
        expect((await fixture().at('c1').visits(to, 3)).errors).toEqual({})
        expect((await fixture().at('c2').visits(to, 5)).errors).toEqual({})
        expect(await countsOf(fixture(), served, c1[family])).toEqual([3, 0])
        expect(await countsOf(fixture(), served, c2[family])).toEqual([5, 0])
      },
    )

    it('are charged for refusals by a backend, an empty service and a removed one', async () => {
      const refusing = service('tcp', [vip, 90], [[remote[family], CLOSED_PORT]])
      const visit = async () => {
        await fixture().at('c1').visits(tcp(vip, 90), 2)
        return countsOf(fixture(), refusing, c1[family])
      }
      await fixture().put(refusing)
      expect(await visit()).toEqual([2, 2])
      await fixture().put({ ...refusing, backends: [] })
      expect(await visit()).toEqual([4, 4])
      await fixture().remove(refusing)
      expect(await visit()).toEqual([6, 6])
    })
  })

  it('include a client of which only packets are seen, and survive a restart', async () => {
    const served = service('tcp', ['11.7.0.2', 80], [[remote[4], 8080]])
    await fixture().put(served)
    await fixture().at('outsider').visits(tcp('11.7.0.2', 80), 2)
    await fixture().restart()
    await fixture().reconcile()
    expect(await countsOf(fixture(), served, c2[4])).toEqual([2, 0])
  })
})

describe('callers in the BPF maps', () => {
  const fixture = useDataplaneFixture({ kind: 'ebpf' }, (opened) => opened.serve('remote', 8080))

  it('have a quota per cgroup, which idle rows return to', async () => {
    const { dataplane } = fixture()
    const served = service('tcp', ['11.7.0.3', 80], [[remote[4], 8080]])
    const visit = () => fixture().at('host').visit(tcp('11.7.0.3', 80))
    await fixture().put(served)
    await visit()
    for (let port = 1; port <= 1_100; port++) await fixture().at('c1').visit(tcp('11.7.9.9', port))
    await visit()
    expect(await countsOf(fixture(), served)).toEqual([2, 0])
    expect((await dataplane.callers?.(0))?.filter(({ client }) => client.cgroup)).toHaveLength(
      1_024,
    )
    await dataplane.callers?.(CALLER_IDLE_MS)
    await visit()
    expect(await countsOf(fixture(), served)).toEqual([1, 0])
  })
})
