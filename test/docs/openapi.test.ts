import { readFileSync } from 'node:fs'
import { expect, test } from 'vitest'
import { renderOpenApi } from '../../dev/openapi/document.ts'
import { OPENAPI_PATH } from '../../src/base/paths.ts'

test('docs/reference/openapi.json matches the API types (else run: node dev/write-docs.ts)', () => {
  expect(readFileSync(OPENAPI_PATH, 'utf8')).toBe(renderOpenApi())
})
