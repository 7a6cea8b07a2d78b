/** Tests the parts of `navstar connect` that depend on real sockets and namespaces. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { basename, join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { sendProbe } from '../../../src/kernel/probe.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { freshNamespace } from './fresh-namespace.ts'

const NAMESPACES_MODULE = join(import.meta.dirname, '../../../src/connect/namespaces.ts')

it.for<[string, (socket: Socket) => void, number, string | undefined]>([
  ['closes the connection', (socket) => socket.end(), 30_000, 'ECONNRESET'],
  ['resets the connection', (socket) => socket.resetAndDestroy(), 30_000, 'ECONNRESET'],
  ['sends data and closes', (socket) => socket.end('hello'), 30_000, undefined],
  ['waits for a request', (socket) => socket.resume(), 50, undefined],
])('holds a connection to a server that %s', async ([, serve, holdMs, error]) => {
  const server = createServer((socket) => serve(socket.on('error', () => undefined)))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  const { port } = server.address() as AddressInfo
  const destination = { address: '127.0.0.1' as Ip, port }
  const result = await sendProbe(undefined, {
    kind: 'tcp',
    ...destination,
    timeoutMs: 5000,
    holdMs,
  })
  expect(result.error).toBe(error)
})

it('finds the namespace that is linked to the host, if another one has the same address', async (ctx) => {
  const address = '192.0.2.77'
  const create = async () => basename((await freshNamespace(ctx)).path)
  const [host, stranger, task] = [await create(), await create(), await create()]
  await execCommand('sh', [
    '-ec',
    `ip -n ${host} link add v0 type veth peer name eth0 netns ${task}
     ip -n ${task} link set eth0 up
     ip -n ${task} address add ${address}/24 dev eth0
     ip -n ${stranger} address add ${address}/32 dev lo`,
  ])
  const start = async (name: string) => {
    const child = spawn('ip', ['netns', 'exec', name, 'sh', '-c', 'echo; exec cat'])
    onTestFinished(() => void child.kill())
    await once(child.stdout, 'data')
    return child.pid
  }
  await start(stranger)
  const pid = await start(task)
  const script = `
    const { findNamespaceWithAddress } = await import(${JSON.stringify(NAMESPACES_MODULE)})
    const found = await findNamespaceWithAddress({ attachments: () => [] }, ['${address}'])
    process.stdout.write(String(found?.pid))`
  const node = [process.execPath, '--input-type=module', '--eval', script]
  const output = await execCommand('ip', ['netns', 'exec', host, ...node])
  expect(output).toBe(String(pid))
})
