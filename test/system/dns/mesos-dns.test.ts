import { expect, test } from 'vitest'
import { entriesOf, startNode } from './running-node.ts'

function entriesWith(name: string) {
  const key = `${name} A`
  return entriesOf({}).set(`record ${key}`, { table: 'record', key, value: '5 fwAAAQ==' })
}

test('the zone `mesos` and a rule that forwards to Mesos-DNS replace each other', async () => {
  const mesosDns = await startNode(entriesWith('idle.mesos'))
  const withZone = entriesWith('web.marathon.mesos')
  const withoutZone = new Map([...withZone].filter(([key]) => key !== 'zone mesos'))
  const node = await startNode(withZone)
  const resolve = (name: string) =>
    node.resolver.resolve4(name).then(String, ({ code }: NodeJS.ErrnoException) => code)
  await node.daemon.end()
  const rules = [{ server: mesosDns.address, below: 'mesos' }]
  const forwarding = await node.start(withoutZone, undefined, rules)
  await expect.poll(() => resolve('idle.mesos')).toBe('127.0.0.1')
  expect(await resolve('web.marathon.mesos')).toBe('127.0.0.1')
  await forwarding.end()
  await node.start(withZone)
  await expect.poll(() => resolve('idle.mesos')).toBe('ENOTFOUND')
})
