import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { setUpDocker } from '../../src/cli/commands/setup-docker.ts'
import { readHostState, readStatus } from '../../src/cli/enroll.ts'
import { testDirectory } from '../context.ts'

/** Longer than the timeout of other commands. */
const BUSY_MS = 5_500

test('init and join wait for a daemon that has become busy', async () => {
  let delayMs = 0
  const status = { gossip: { clusterId: 'blue' } }
  const daemon = createServer((_, response) => {
    response.setHeader('content-type', 'application/json')
    setTimeout(() => response.end(JSON.stringify(status)), delayMs)
  })
  onTestFinished(() => void daemon.close())
  await once(daemon.listen(0, '127.0.0.1'), 'listening')
  const config = join(await testDirectory(), 'config.yaml')
  await writeFile(config, `admin-listen: 127.0.0.1:${(daemon.address() as AddressInfo).port}\n`)
  const host = await readHostState({ values: { config }, switches: new Set(), operands: [] })
  const overlay = { ...host.config.overlay, store: { kind: 'node' } } as typeof host.config.overlay

  delayMs = BUSY_MS
  const [answer] = await Promise.all([
    readStatus(host.args),
    expect(setUpDocker(host.args, { ...host.config, overlay }, false)).resolves.toBeInstanceOf(
      Array,
    ),
  ])
  expect(answer).toEqual(status)
})
