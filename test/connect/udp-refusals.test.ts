import { expect, it } from 'vitest'
import { isReached } from '../../src/connect/udp-refusals.ts'
import { ip } from '../l4lb/records.ts'

it.for([
  ['0.0.0.0', '9.0.0.2', true],
  ['::', '9.0.0.2', true],
  ['0.0.0.0', 'fd01::2', false],
  ['fd01::2', '9.0.0.2', false],
  ['127.0.0.1', '9.0.0.2', false],
] as const)('a socket on %s receives the datagrams for %s: %s', ([bound, backend, expected]) => {
  expect(isReached(ip(bound), ip(backend))).toBe(expected)
})
