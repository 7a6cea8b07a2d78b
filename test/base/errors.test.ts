import { describe, expect, test } from 'vitest'
import {
  API_ERRORS,
  ERROR_CODES,
  GENERAL_ERRORS,
  OVERLAY_ERRORS,
} from '../../src/base/error-codes.ts'
import { errorMessageOf, fallBack, NavstarError, toNavstarError } from '../../src/base/errors.ts'
import { JOIN_ERRORS } from '../../src/base/join-error-codes.ts'

describe('the error code registry', () => {
  const entries = Object.entries(ERROR_CODES)

  test.each([
    ['the API', API_ERRORS],
    ['the base', GENERAL_ERRORS],
    ['joining', JOIN_ERRORS],
    ['overlay networks', OVERLAY_ERRORS],
  ])('has the codes of %s in alphabetical order', (_part, part) => {
    const codes = Object.keys(part)
    expect(codes).toEqual([...codes].sort())
  })

  test('has each code once', () => {
    const parts = [API_ERRORS, GENERAL_ERRORS, JOIN_ERRORS, OVERLAY_ERRORS].flatMap((part) =>
      Object.keys(part),
    )
    expect(parts.toSorted()).toEqual(Object.keys(ERROR_CODES).sort())
  })

  test.for(entries)('%s has a summary and a hint', ([code, entry]) => {
    expect(code).toMatch(/^[A-Z][A-Z0-9]*(_[A-Z0-9]+)*$/)
    expect(entry.summary).toMatch(/^[A-Z].*[^.]$/)
    expect(entry.hint).toMatch(/^[A-Z].*\.$/)
  })
})

describe('an error', () => {
  test('reports the attempt and cause, with the hint and effect of its code', () => {
    const cause = new Error('EADDRINUSE')
    const error = new NavstarError('ADMIN_BIND_FAILED', {
      attempt: 'listen on 127.0.0.1:53',
      cause,
    })
    expect(error).toMatchObject({
      name: 'NavstarError',
      code: 'ADMIN_BIND_FAILED',
      message: 'The admin address cannot be bound (listen on 127.0.0.1:53): EADDRINUSE',
      hint: ERROR_CODES.ADMIN_BIND_FAILED.hint,
      effect: 'none',
      cause,
    })
  })

  test('accepts a more specific hint from the caller', () => {
    const details = { attempt: 'x', hint: 'Do y.' }
    expect(new NavstarError('UNEXPECTED', details).hint).toBe('Do y.')
  })

  test('is passed through by toNavstarError, which wraps other values as UNEXPECTED', () => {
    const known = new NavstarError('TASK_INVALID', { attempt: 'x' })
    expect(toNavstarError(known, 'y')).toBe(known)
    expect(toNavstarError('boom', 'y')).toMatchObject({ code: 'UNEXPECTED', cause: 'boom' })
  })
})

const fetchFailure = new TypeError('fetch failed', { cause: new Error('ECONNREFUSED') })
test.for([
  [new Error('plain'), 'plain'],
  ['text', 'text'],
  [undefined, 'undefined'],
  [fetchFailure, 'ECONNREFUSED'],
  [new Error('', { cause: fetchFailure }), 'ECONNREFUSED'],
  [new RangeError(''), 'RangeError'],
] as const)('the message of %s is %s', ([thrown, message]) => {
  expect(errorMessageOf(thrown)).toBe(message)
})

test('a fallback replaces only the expected errors, also if they are a cause', () => {
  const handle = fallBack('none', 'ENOENT', 'NOT_READY')
  const failedRead = (errnoName: string) =>
    new NavstarError('KERNEL_READ_FAILED', { attempt: 'read', cause: { errnoName } })
  const expected = [
    { code: 'ENOENT' },
    failedRead('ENOENT'),
    new NavstarError('NOT_READY', { attempt: 'read' }),
  ]
  expect(expected.map(handle)).toEqual(['none', 'none', 'none'])
  expect(() => handle(failedRead('ENOMEM'))).toThrow('(read)')
  expect(() => handle(new TypeError('a bug'))).toThrow('a bug')
})
