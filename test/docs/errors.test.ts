import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { renderErrors, renderProblems, renderStateFiles } from '../../dev/reference-docs.ts'

test.for([
  ['errors.md', renderErrors],
  ['problems.md', renderProblems],
  ['state-files.md', renderStateFiles],
] as const)(
  'docs/reference/%s matches its catalog (else run: node dev/write-docs.ts)',
  ([name, render]) => {
    expect(readFileSync(join(import.meta.dirname, '../../docs/reference', name), 'utf8')).toBe(
      render(),
    )
  },
)
