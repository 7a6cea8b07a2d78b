import { join } from 'node:path'
import { expect, test } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { freshNamespace } from './fresh-namespace.ts'

const MAIN = join(import.meta.dirname, 'dcos-net-detection-main.ts')

test.for([
  { server: 'dcos-net', accessStatus: '404', evidence: 'it answers on port 62080' },
  { server: 'navstar', accessStatus: '200', evidence: 'nothing' },
  { server: 'a busy navstar', accessStatus: 'never', evidence: 'nothing' },
])('finds $evidence next to $server', async ({ accessStatus, evidence }, ctx) => {
  const { path } = await freshNamespace(ctx)
  await execCommand('nsenter', [`--net=${path}`, 'ip', 'link', 'set', 'lo', 'up'])
  const command = [`--net=${path}`, process.execPath, MAIN, accessStatus]
  expect((await execCommand('nsenter', command)).trim()).toBe(evidence)
})
