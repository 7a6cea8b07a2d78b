import { once } from 'node:events'
import { statSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, test, vi } from 'vitest'
import { DelQueue, serveCni } from '../../src/cni/server.ts'
import { testDirectory, testScope } from '../context.ts'

test('only its owner can open the socket, and a request may have at most 4 MiB', async () => {
  const path = join(testDirectory(), 'cni.sock')
  testScope().own(await serveCni(path, async (line) => `${line.length}`))
  expect(statSync(path).mode & 0o077).toBe(0)
  const send = async (length: number) => {
    const socket = connect(path)
    await once(socket, 'connect')
    socket.write(`${'x'.repeat(length)}\n`)
    return text(socket)
  }
  expect([await send(4_194_303), await send(4_194_304)]).toEqual(['4194303\n', ''])
})

test('a deferred DEL is not started again while it runs', async () => {
  const directory = testDirectory()
  writeFileSync(join(directory, 'a.json'), '')
  const finished = Promise.withResolvers<boolean>()
  const execute = vi.fn(() => finished.promise)
  const queue = new DelQueue(directory, execute)
  await queue.begin()
  await queue.begin()
  finished.resolve(true)
  await queue.settled()
  expect(execute).toHaveBeenCalledOnce()
})
