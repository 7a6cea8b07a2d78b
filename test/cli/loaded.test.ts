import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { testDirectory } from '../context.ts'

/** @param cache the directory of the compile cache */
function loadedModules(cache: string): string {
  const env = { ...process.env, NODE_COMPILE_CACHE: cache, NODE_DISABLE_COMPILE_CACHE: undefined }
  const main = join(import.meta.dirname, 'loaded-main.ts')
  return execFileSync(process.execPath, [main], { encoding: 'utf8', env, stdio: 'pipe' })
}

test('a daemon keeps no WebSocket client and, once compiled, no compiler in memory', () => {
  const cache = testDirectory()
  expect(loadedModules(cache)).toContain('amaro') // Node.js' TypeScript type stripper
  const modules = loadedModules(cache)
  expect(modules).toContain('NativeModule http')
  expect(modules).not.toMatch(/amaro|undici/)
})
