import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'

const PAGE = new URL('../../docs/design/threat-model.md', import.meta.url)

test('each guarantee of the threat model names a test that exists', () => {
  const [, guarantees = ''] = readFileSync(PAGE, 'utf8').split(
    /^## (?:Guarantees|Non-guarantees)$/m,
  )
  const rows = guarantees.split('\n').filter((line) => /^\| (?!guarantee|---)/.test(line))
  expect(rows).not.toEqual([])
  for (const row of rows) {
    const links = [...row.matchAll(/\[([^\]]+)\]\((\.\.\/[^)]+)\)/g)]
    expect(links, row).not.toEqual([])
    for (const [, title = '', path = ''] of links)
      expect(readFileSync(new URL(path, PAGE), 'utf8').includes(title), `${path}: ${title}`).toBe(
        true,
      )
  }
})
