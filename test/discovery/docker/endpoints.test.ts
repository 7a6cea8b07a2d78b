import { join } from 'node:path'
import { expect, test } from 'vitest'
import { EndpointMirror } from '../../../src/discovery/docker/endpoints.ts'
import { readDocker } from '../../../src/discovery/docker/networks.ts'
import { testDirectory } from '../../context.ts'
import { FakeEngine } from './fake-engine.ts'

test('follows the endpoints on overlay bridges, whose addresses CNI must not assign', async () => {
  const socketPath = join(testDirectory(), 'docker.sock')
  const engine = await new FakeEngine().listen(socketPath)
  const { connection } = (await readDocker(socketPath)) ?? expect.fail('the engine is down')
  let reported: readonly string[] = []
  const mirror: EndpointMirror = new EndpointMirror(() => {
    reported = mirror.all.map(
      ([id, { bridge, addresses }]) => `${id} ${bridge} ${addresses[0]?.address}`,
    )
  })
  const compare = async (bridges: readonly string[], ids: readonly string[]) => {
    const endpoint = { MacAddress: '02:00:09:00:01:82', IPv4Address: '9.0.1.130/24' }
    const Containers = Object.fromEntries(ids.map((id) => [id, endpoint]))
    engine.networks = bridges.map((Name) => ({
      Id: Name,
      Name,
      Driver: 'bridge',
      Options: { 'com.docker.network.bridge.name': Name },
      Containers,
    }))
    const running = ids.map((Id) => ({
      Id,
      NetworkSettings: {
        Networks: Object.fromEntries(bridges.map((name) => [name, { EndpointID: Id }])),
      },
    }))
    await mirror.compare(connection, engine.networks, running)
    return reported
  }
  expect(await compare(['m-lab', 'docker0'], ['a'])).toEqual(['a m-lab 9.0.1.130'])
  expect(await compare(['m-lab'], ['b'])).toEqual(['b m-lab 9.0.1.130'])
  expect(await compare(['m-lab'], [])).toEqual([])
  await compare(['m-lab'], ['c'])
  expect(await compare(['docker0'], ['c'])).toEqual([])
})
