import { expect, test } from 'vitest'
import { TaskSource } from '../../src/discovery/source.ts'
import { testContext } from '../context.ts'

test('the tasks of a source are unknown until it has responded, even if it is absent', () => {
  const source = new TaskSource(testContext(), 'docker', '/run/docker.sock')
  const isUnknownAfter = (state: 'absent' | 'current') => {
    source.succeed(state)
    return source.isUnknown
  }
  expect((['absent', 'current', 'absent'] as const).map(isUnknownAfter)).toEqual([
    true,
    false,
    false,
  ])
})

test('a source is enabled only if it has an address', () => {
  const sources = ['/run/docker.sock', undefined].map(
    (path) => new TaskSource(testContext(), 'docker', path),
  )
  expect(sources.map(({ isEnabled }) => isEnabled)).toEqual([true, false])
})
