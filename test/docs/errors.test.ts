import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { renderErrors } from '../../dev/reference-docs.ts'

const page = readFileSync(join(import.meta.dirname, '../../docs/reference/errors.md'), 'utf8')
test('docs/reference/errors.md matches the error registry (else run: node dev/write-docs.ts)', () => {
  expect(page).toBe(renderErrors())
})
