import { getEventListeners, once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { sendControl } from '../../../src/dns/server/client.ts'

test('a request leaks no abort listener, and is cancelled by its signal', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'navstar-watch-'))
  const server = createServer({ allowHalfOpen: true })
  onTestFinished(() => rmSync(directory, { recursive: true }))
  onTestFinished(() => void server.close())
  const abort = new AbortController()
  const watch = () => sendControl(directory, { watch: 0 }, abort.signal)
  await expect(watch()).rejects.toMatchObject({ code: 'ENOENT' })
  await once(server.listen(join(directory, 'dns.sock')), 'listening')
  server.once('connection', (socket) => socket.resume().end('{"revision":1}\n'))
  expect(await watch()).toEqual({ revision: 1 })
  expect(getEventListeners(abort.signal, 'abort')).toEqual([])

  const waiting = watch()
  const [socket] = await once(server, 'connection')
  abort.abort(new Error('enough'))
  await expect(waiting).rejects.toThrow('enough')
  socket.destroy()
})
