import { describe, expect, test } from 'vitest'
import { countSubnets, type Network } from '../../../src/model/network.ts'
import { type ProjectSpace, withProject } from '../../../src/overlay/networks/projects.ts'
import { cidr, DCOS, documentOf } from '../cluster.ts'
import { MemoryTree } from '../memory-store.ts'
import { start } from './registry-node.ts'

describe('a Compose project', () => {
  const requestOf = (name: string, ...keys: string[]) => ({
    name,
    networks: keys.map((key) => ({ name: `${name}.${key}`, project: { name, names: ['db'] } })),
  })

  test('gets isolated networks for 32 hosts each, until the default range is exhausted', async () => {
    const { networks } = await start(new MemoryTree())
    const keys = Array.from({ length: 127 }, (_, at) => `network${at}`)
    const created = await networks.setProject(requestOf('shop', ...keys))
    expect(created.filter((each) => each.isIsolated && countSubnets(each) === 32)).toHaveLength(127)
    await expect(networks.setProject(requestOf('blog', 'front', 'back'))).rejects.toMatchObject({
      code: 'PROJECT_RANGE_EXHAUSTED',
    })
    expect([...networks.table.snapshot.rows.keys()].join()).not.toContain('blog')
  })

  test('keeps its ranges, an operator’s settings, and the networks that are in use', async () => {
    const describeUsers = ({ name }: Network) => (name === 'shop.old' ? ['1 container'] : [])
    const { networks } = await start(new MemoryTree(), { describeUsers })
    const [first] = await networks.setProject(requestOf('shop', 'default', 'old', 'unused'))
    await networks.set('shop.default', { mtu: 1300, allow: ['dcos'] })
    expect(await networks.setProject(requestOf('shop', 'default'))).toMatchObject([
      { ...first, mtu: 1300, allows: ['dcos'] },
      { name: 'shop.old' },
    ])
    await expect(networks.setProject(requestOf('shop'))).rejects.toMatchObject({
      code: 'NETWORK_IN_USE',
    })
    expect(await networks.setProject({ ...requestOf('shop'), isForced: true })).toEqual([])
  })

  test('is refused if its VIPs would have the names of another’s', async () => {
    const { networks } = await start(new MemoryTree())
    await networks.setProject(requestOf('my_app', 'default'))
    await expect(networks.setProject(requestOf('my-app', 'default'))).rejects.toThrow('my_app')
  })

  test('can neither remove nor take over the networks of others', async () => {
    const { networks } = await start(new MemoryTree())
    await networks.setProject(requestOf('my_app', 'default'))
    await networks.setProject(requestOf('my-app'))
    for (const name of ['dcos', 'my_app.default']) {
      const request = { name: 'shop', networks: [{ name, project: { name: 'shop', names: [] } }] }
      await expect(networks.setProject(request)).rejects.toMatchObject({ code: 'NETWORK_EXISTS' })
    }
  })

  test('loses an allowance between its networks that it no longer requests', async () => {
    const { networks } = await start(new MemoryTree())
    const request = requestOf('shop', 'front', 'back')
    const withBack = (back: object) => ({
      ...request,
      networks: request.networks.map((each) =>
        each.name === 'shop.back' ? { ...each, ...back } : each,
      ),
    })
    const [, before] = await networks.setProject(
      withBack({ allow: ['shop.front'], internal: true }),
    )
    expect(before).toMatchObject({ isIsolated: true, isInternal: true, allows: ['shop.front'] })
    const [, after] = await networks.setProject(request)
    expect([after?.isIsolated, after?.isInternal, after?.allows]).toEqual([
      true,
      undefined,
      undefined,
    ])
  })

  test('gets a range for twice the cluster’s size, which is neither reserved nor used by the host', () => {
    const inUse = [{ name: 'br0', kind: 'bridge', cidr: cidr('10.56.64.0/24') }] as const
    const reserved = [{ name: 'VIPs', cidr: cidr('10.56.0.0/24') }]
    const rangesIn = (range: string) => {
      const space: ProjectSpace = { range: cidr(range), nodeCount: 64, inUse }
      const rules = { space, reserved, newId: () => DCOS.id, isKept: () => false }
      const { networks } = withProject(documentOf([]), requestOf('shop', 'default'), rules)
      return [...networks.values()].flatMap(({ ranges }) => ranges)
    }
    expect(rangesIn('10.56.0.0/15')).toEqual([{ cidr: cidr('10.56.128.0/18'), blockLength: 25 }])
    expect(rangesIn('10.56.0.0/16')).toEqual([{ cidr: cidr('10.56.16.0/20'), blockLength: 27 }])
    expect(() => rangesIn('10.56.0.0/20')).toThrow('no free')
  })
})
