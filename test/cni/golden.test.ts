/** Lines exchanged with `navstar-cni`, whose version may differ from the daemon's. Do not update. */
import { expect, test } from 'vitest'
import { createCniFixture } from './calls.ts'

const ADD = String.raw`{"protocol":1,"verb":"ADD","environment":{"CNI_CONTAINERID":"c1","CNI_IFNAME":"eth0","CNI_NETNS":"/run/netns/c1"},"configuration":"{\"cniVersion\":\"1.1.0\",\"name\":\"dcos\",\"type\":\"navstar-cni\"}","hostInterface":"nv-c1"}`
const GC = String.raw`{"protocol":1,"verb":"GC","environment":{},"configuration":"{\"cniVersion\":\"1.1.0\",\"name\":\"dcos\",\"cni.dev/valid-attachments\":[]}"}`

test('responds to ADD, GC and an invalid request in a fixed format', async () => {
  const { server } = await createCniFixture()
  expect(await server.handleLine(ADD)).toMatchInlineSnapshot(
    `"{"kind":"done","result":{"cniVersion":"1.1.0","interfaces":[{"name":"m-dcos"},{"name":"nv-c1"},{"name":"eth0","mac":"02:6e:09:00:01:02","sandbox":"/run/netns/c1"}],"ips":[{"interface":2,"address":"9.0.1.2/24","gateway":"9.0.1.1"},{"interface":2,"address":"fd01:b::1:0:0:2/80","gateway":"fd01:b::1:0:0:1"}],"routes":[{"dst":"0.0.0.0/0"},{"dst":"::/0"}]},"wiring":{"bridge":"m-dcos","mac":"02:6e:09:00:01:02","addresses":[{"address":"9.0.1.2","prefixLength":24,"gateway":"9.0.1.1"},{"address":"fd01:b::1:0:0:2","prefixLength":80,"gateway":"fd01:b::1:0:0:1"}]}}"`,
  )
  expect(await server.handleLine(GC)).toMatchInlineSnapshot(
    `"{"kind":"done","released":[{"containerId":"c1","interfaceName":"eth0"}]}"`,
  )
  expect(JSON.parse(await server.handleLine(ADD.replace('1.1.0', '9.0.0')))).toEqual({
    kind: 'failed',
    error: { cniVersion: '9.0.0', code: 1, msg: expect.any(String), details: expect.any(String) },
  })
})
