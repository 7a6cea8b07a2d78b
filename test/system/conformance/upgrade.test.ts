import { rename, rm } from 'node:fs/promises'
import { describe, expect, it } from 'vitest'
import { readBpfLinkState } from '../../../src/kernel/bpf.ts'
import { CGROUP_PROGRAMS } from '../../../src/l4lb/dataplane/ebpf/ebpf.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import { ADDRESSES } from './network.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { DATAPLANES, type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const { c1, c2 } = ADDRESSES

describe.each(DATAPLANES.filter((kind) => kind === 'ebpf'))(
  'an upgrade of the %s dataplane',
  (kind) => {
    const fixture = useDataplaneFixture({ kind }, async (opened) => {
      for (const site of ['c1', 'c2'] as const) await opened.serve(site, 8080)
      const backends = [
        [c1[4], 8080],
        [c2[4], 8080, 2],
      ] as const
      await opened.put(
        service('tcp', ['11.6.0.1', 80], backends),
        service('udp', ['11.6.0.1', 80], backends),
        service('tcp', ['11.6.0.2', 80], []),
      )
    })

    it('keeps services, flows and links, and no connection fails', async () => {
      await fixture()
        .at('host')
        .call({ call: 'open', flow: 'stream', ...tcp('11.6.0.1', 80) })
      const flow = udp('11.6.0.1', 80, false)
      await fixture()
        .at('host')
        .call({ call: 'open', flow: 'datagrams', ...flow })
      const { server } = await fixture().at('host').say('datagrams')
      await fixture().dataplane.close()
      const before = await programIds(fixture())
      // The next programs then use a map that the attached ones lack, as those of a new version may.
      await rm(`${fixture().sandbox.pinDirectory}/${LAYOUT_VERSION}/rejections`)

      await fixture().at('c2').flood(tcp('11.6.0.1', 80))
      const dataplane = await fixture().openDataplane()
      fixture().adopt(dataplane)
      // As at start-up, the node knows no services yet, but none may stop working in the meantime.
      const defects = await dataplane.observe()
      expect([...dataplane.programmed.keys()]).toHaveLength(3)
      const counted = async () => (await fixture().at('c2').floodCount()) > 500
      await expect.poll(counted, { interval: 5, timeout: WAIT_TIMEOUT_MS }).toBe(true)
      const [{ error } = {}] = await dataplane.apply([{ kind: 'repair', defects }])
      expect(error).toBeUndefined()
      const more = (await fixture().at('c2').floodCount()) + 500
      const isMore = async () => (await fixture().at('c2').floodCount()) > more
      await expect.poll(isMore, { interval: 5, timeout: WAIT_TIMEOUT_MS }).toBe(true)
      expect((await fixture().at('c2').endFlood()).errors).toEqual({})

      expect(await fixture().plan()).toEqual([])
      const after = await programIds(fixture())
      expect(after).not.toContain(undefined)
      expect(before).not.toContain(after[CGROUP_PROGRAMS.indexOf('connect4')])
      const said = await fixture().at('host').say('datagrams')
      expect(said.server).toBe(server)
      expect(said.source).toEqual({ address: '11.6.0.1', port: 80 })
      expect((await fixture().at('host').say('stream')).peer).toEqual({
        address: '11.6.0.1',
        port: 80,
      })
      expect((await fixture().at('c1').visit(tcp('11.6.0.2', 80))).error).toBe('ECONNREFUSED')
      expect((await dataplane.statistics()).size).toBeGreaterThan(0)
    })

    it('is detected when only the programs differ', async () => {
      const { pinDirectory } = fixture().sandbox
      await fixture().dataplane.close()
      const [first, second] = ['connect4', 'connect6'].map(
        (program) => `${pinDirectory}/${LAYOUT_VERSION}/link-${program}`,
      ) as [string, string]
      await rename(first, `${first}-aside`)
      await rename(second, first)
      await rename(`${first}-aside`, second)
      fixture().adopt(await fixture().openDataplane())
      const plan = await fixture().plan()
      expect(plan.map(({ kind: what }) => what)).toEqual(['repair'])
    })
  },
)

async function programIds({ sandbox: places }: DataplaneFixture): Promise<(number | undefined)[]> {
  const pins = CGROUP_PROGRAMS.map(
    (program) => `${places.pinDirectory}/${LAYOUT_VERSION}/link-${program}`,
  )
  return (await Promise.all(pins.map(readBpfLinkState))).map((state) => state?.programId)
}
