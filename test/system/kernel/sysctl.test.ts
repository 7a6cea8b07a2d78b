import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { expect, onTestFinished, test } from 'vitest'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { requireFeature } from '../../feature.ts'

test('a long list of reserved ports is read whole', async (ctx) => {
  await requireFeature(ctx, 'root')
  const name = 'ipv4/ip_local_reserved_ports'
  const ports = Array.from({ length: 100 }, (_, index) => 40_000 + 2 * index).join()
  const child = spawn('unshare', [
    '--net',
    'sh',
    '-c',
    `echo ${ports} >/proc/sys/net/${name}; echo; exec cat`,
  ])
  onTestFinished(() => void child.kill())
  await once(child.stdout, 'data')
  const kernel = await openNamespace(`/proc/${child.pid}/ns/net`)
  onTestFinished(() => kernel.close())
  expect((await kernel.sysctls.read([name])).get(name)).toBe(ports)
})
