import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { createFileIfAbsent } from '../../../../src/base/files.ts'
import { silentLog } from '../../../../src/base/log.ts'
import { MESOS_DEFAULTS } from '../../../../src/discovery/config.ts'
import { findAgentUrl } from '../../../../src/discovery/mesos/agent/locate.ts'
import { watchAgent } from '../../../../src/discovery/mesos/mesos.ts'
import { VirtualClock } from '../../../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../../../context.ts'
import { HOST, openMesos } from '../simulated-mesos.ts'

test.each([
  { 'etc/default/mesos-slave': '# ours\nexport MESOS_IP="127.0.0.7"\nMESOS_PORT=%\n' },
  { 'opt/mesosphere/etc/mesos-slave-common': 'MESOS_PORT=%\nMESOS_IP=127.0.0.7' },
  { 'etc/mesos-slave/ip': '127.0.0.7\n', 'etc/mesos-slave/port': '%\n' },
])('finds an agent while it listens on the address in %j', async (files) => {
  const server = createServer()
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.7'), 'listening')
  const { port } = server.address() as AddressInfo
  const root = testDirectory()
  for (const [path, text] of Object.entries(files))
    await createFileIfAbsent(join(root, path), text.replace('%', `${port}`))
  expect(await findAgentUrl({}, silentLog, root)).toBe(`http://127.0.0.7:${port}`)
  server.close()
  expect(await findAgentUrl({}, silentLog, root)).toBeUndefined()
})

test('reports no tasks on a host without an agent, and polls an agent that starts later', async () => {
  const clock = new VirtualClock()
  let url: string | undefined
  const node = watchAgent(testContext(clock), MESOS_DEFAULTS, { find: async () => url })
  await expect.poll(() => node.tasks.snapshot.isComplete).toBe(true)
  expect(node.url).toBeUndefined()
  const { mesos, agentUrl } = await openMesos()
  await mesos.launch(HOST, { name: 'web' })
  url = agentUrl
  await clock.advance(3000)
  await expect.poll(() => node.tasks.snapshot.rows.size).toBe(1)
  expect(node.url).toBe(agentUrl)
})
