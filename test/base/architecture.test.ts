import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { importsOf, layoutViolations } from './layer-rules.ts'

const SRC = join(import.meta.dirname, '../../src')

test('src has no layer violations or import cycles', () => {
  const paths = globSync('**/*.{ts,tsx,js,mjs,cjs}', { cwd: SRC })
  expect(paths.length).toBeGreaterThan(20)
  const sources = new Map(paths.map((path) => [path, readFileSync(join(SRC, path), 'utf8')]))
  expect(layoutViolations(sources)).toEqual([])
})

describe('the layer check', () => {
  test.each([
    ['base/a.ts', "import { x } from '../kernel/x.ts'", 'base imports upward from kernel'],
    ['model/a.ts', "import type { X } from '../base/x.ts'", 'model imports upward from base'],
    ['dns/a.ts', "import { x } from '../l4lb/l4lb.ts'", 'dns imports sideways from l4lb'],
    [
      'doctor/a.ts',
      "import { x } from '../daemon/daemon.ts'",
      'doctor imports sideways from daemon',
    ],
    [
      'daemon/daemon.ts',
      "import { x } from '../dns/zone.ts'",
      'imports the inner file dns/zone.ts',
    ],
    [
      'daemon/daemon.ts',
      "import { x } from '../l4lb/dataplane/l4lb.ts'",
      'imports the inner file l4lb/dataplane/l4lb.ts',
    ],
    ['model/a.ts', "import { isIP } from 'node:net'", 'model imports node:net'],
    [
      'dns/a.ts',
      "import { x } from '../../test/dns/packets.ts'",
      'imports ../test/dns/packets.ts from outside of src',
    ],
    ['dns/utils.ts', '', 'the name utils.ts says nothing'],
    ['l4lb/common/a.ts', '', 'the name common says nothing'],
    ['l4lb/vip-manager.ts', '', 'the name vip-manager.ts says nothing'],
    ['lib/a.ts', '', 'folder lib has no layer'],
    ['index.ts', '', 'a file must be in a folder of src'],
  ])('rejects %s containing %j because %s', (path, text, violation) => {
    expect(layoutViolations(new Map([[path, text]]))).toEqual([`${path}: ${violation}`])
  })

  test.each([
    ['dns/a.ts', "import { x } from '../base/x.ts'"],
    ['l4lb/dataplane/a.ts', "import { x } from '../slots.ts'"],
    ['daemon/daemon.ts', "import { x } from '../dns/dns.ts'"],
    ['config/config.ts', "import type { X } from '../dns/config.ts'"],
    ['daemon/daemon.ts', "import type { X } from '../dns/metrics.ts'"],
    ['cli/a.ts', "import { x } from '../daemon/daemon.ts'"],
    ['kernel/native.ts', "import type { X } from '../../native/addon/native.d.ts'"],
    ['base/a.ts', "import { x } from 'node:net'"],
    ['base/a.ts', "// import { x } from '../dns/dns.ts'\n/* import '../dns/dns.ts' */"],
    ['dns/uncommon.ts', ''],
  ])('accepts %s containing %j', (path, text) => {
    expect(layoutViolations(new Map([[path, text]]))).toEqual([])
  })

  test('finds a cycle of type imports', () => {
    const sources = new Map([
      ['dns/a.ts', "import { b } from './b.ts'"],
      ['dns/b.ts', "import type { A } from './a.ts'"],
    ])
    expect(layoutViolations(sources)).toEqual(['import cycle: dns/a.ts → dns/b.ts → dns/a.ts'])
  })

  test('finds every form of import', () => {
    const text = [
      "import { a } from './a.ts'",
      "import type { B } from './b.ts'",
      "import * as c from './c.ts'",
      "export * from './d.ts'",
      "export const e = 'from'",
      "import {\n  f,\n} from './f.ts'",
      "import './g.ts'",
      "const h = import('./h.ts')",
    ].join('\n')
    expect(importsOf(text)).toEqual('abcdfgh'.split('').map((name) => `./${name}.ts`))
  })
})

test('the API imports only types from the overlay, which the daemon loads on demand', () => {
  const valueImport = /^import \{[^}]*\} from '[./]+overlay\/overlay\.ts'/m
  const paths = globSync('api/**/*.ts', { cwd: SRC })
  expect(paths.filter((path) => valueImport.test(readFileSync(join(SRC, path), 'utf8')))).toEqual(
    [],
  )
})
