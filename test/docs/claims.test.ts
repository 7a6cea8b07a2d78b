import { existsSync, readFileSync } from 'node:fs'
import { expect, test } from 'vitest'

const ROOT = new URL('../../', import.meta.url)
const read = (path: string) => readFileSync(new URL(path, ROOT), 'utf8')

test('each claim cites tests or benchmarks that exist', () => {
  const rows = read('docs/design/claims.md').match(/^\| (?!promise|---).*/gm) ?? []
  expect(rows).not.toEqual([])
  for (const row of rows) {
    const tests = [...row.matchAll(/\[([^\]]+)\]\(\.\.\/\.\.\/(test\/[^)]+)\)/g)]
    const benchmarks = row.match(/(?<=`)bench\/[^`]+/g) ?? []
    expect([...tests, ...benchmarks], row).not.toEqual([])
    for (const path of benchmarks) expect(existsSync(new URL(path, ROOT)), path).toBe(true)
    for (const [, title, path = ''] of tests) {
      const isDefined = [`'${title}',`, `"${title}",`].some((text) => read(path).includes(text))
      expect(isDefined, `${path}: ${title}`).toBe(true)
    }
  }
})
