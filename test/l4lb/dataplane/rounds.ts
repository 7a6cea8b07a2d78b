/** Runs rounds of observe, plan and apply, as the reconcile loop does. */
import fc from 'fast-check'
import { expect, test } from 'vitest'
import type { ApplyOutcome, Dataplane } from '../../../src/l4lb/dataplane/dataplane.ts'
import { diffServices, formatOperation } from '../../../src/l4lb/dataplane/diff.ts'
import { type Services, service, servicesOf } from '../services.ts'

export async function round(
  dataplane: Dataplane,
  desired: Services,
  mayPrune = true,
): Promise<readonly ApplyOutcome[]> {
  const defects = await dataplane.observe()
  const operations = diffServices({
    desired,
    programmed: dataplane.programmed,
    defects,
    mayPrune,
  })
  return operations.length > 0 ? dataplane.apply(operations) : []
}

/**
 * Repeats rounds until one has no failure, because only then does the loop stop reading the kernel.
 */
export async function converge(
  dataplane: Dataplane,
  desired: Services,
  maxRounds = 3,
): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    const failures = (await round(dataplane, desired)).filter(({ error }) => error !== undefined)
    if (failures.length === 0) return
    if (attempt === maxRounds) expect(failures, `after ${maxRounds} rounds`).toEqual([])
  }
}

/** Expects a newly opened dataplane to observe exactly the desired services. */
export async function expectExactly(fresh: Dataplane, desired: Services): Promise<void> {
  const defects = await fresh.observe()
  const operations = diffServices({
    desired,
    programmed: fresh.programmed,
    defects,
    mayPrune: true,
  })
  expect(operations.map(formatOperation)).toEqual([])
  expect([...fresh.programmed.keys()].sort()).toEqual([...desired.keys()].sort())
}

/** Formats the failures of a round, such as `tcp/11.0.0.1/80 BPF_MAP_FAILED`. */
export function failuresOf(outcomes: readonly ApplyOutcome[]): readonly string[] {
  return outcomes.flatMap(({ operation, error }) => {
    if (error === undefined) return []
    return `${'key' in operation ? operation.key : operation.kind} ${error.code}`
  })
}

/**
 * Defines the tests that all dataplanes share.
 * @param open creates an in-memory kernel on which dataplanes can be opened
 */
export function testRounds(open: () => { dataplane(): Dataplane }): void {
  const [web, api] = [
    service('tcp/11.0.0.1/80', '10.0.0.1:8080', '10.0.0.2:8080'),
    service('tcp/11.0.0.2/443', '10.0.0.1:8080', '9.0.1.5:80 x2'),
  ]

  test('converges in one round, and then plans nothing', async () => {
    const dataplane = open().dataplane()
    const outcomes = await round(dataplane, servicesOf(web, api))
    const kinds = outcomes.map(({ operation }) => operation.kind).sort()
    expect(kinds).toEqual(['put', 'put', 'repair'])
    expect(failuresOf(outcomes)).toEqual([])
    expect(await round(dataplane, servicesOf(web, api))).toEqual([])
    expect(await dataplane.audit()).toBe(true)
  })

  test('applies changes without reading the kernel again', async () => {
    const anyBackends = fc.option(
      fc.subarray(['10.0.0.1:8080', '10.0.0.2:8080', '10.0.0.2:8080 x0']),
    )
    const anyState = fc.record({ 'tcp/11.0.0.1/80': anyBackends, 'udp/11.0.0.1/80': anyBackends })
    const property = fc.asyncProperty(fc.array(anyState, { minLength: 1 }), async (states) => {
      const kernel = open()
      const dataplane = kernel.dataplane()
      await converge(dataplane, new Map())
      let desired: Services = new Map()
      for (const state of states) {
        const present = Object.entries(state).flatMap(([key, backends]) => {
          // An endpoint can appear only once in a service.
          const own = new Map(backends?.map((each) => [each.split(' ')[0], each]))
          return backends === null ? [] : [service(key, ...own.values())]
        })
        desired = servicesOf(...present)
        const operations = diffServices({
          desired,
          programmed: dataplane.programmed,
          defects: [],
          mayPrune: true,
        })
        expect(failuresOf(await dataplane.apply(operations))).toEqual([])
      }
      expect(await dataplane.audit()).toBe(true)
      await expectExactly(kernel.dataplane(), desired)
    })
    await fc.assert(property, { numRuns: 100 })
  })

  test('lists its services between an observation and the diff', async () => {
    const dataplane = open().dataplane()
    await converge(dataplane, servicesOf(web, api))
    const before = [...dataplane.programmed.objects()]
    await dataplane.observe()
    expect([...dataplane.programmed.objects()]).toEqual(before)
  })

  test('keeps unwanted services while pruning is disabled', async () => {
    const kernel = open()
    const dataplane = kernel.dataplane()
    await converge(dataplane, servicesOf(web, api))
    await round(dataplane, servicesOf(api), false)
    await expectExactly(kernel.dataplane(), servicesOf(web, api))
  })
}
