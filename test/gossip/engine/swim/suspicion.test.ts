import { describe, expect, test } from 'vitest'
import { ENGINE_DEFAULTS } from '../../../../src/gossip/engine/settings.ts'
import { suspicionTimeoutMs } from '../../../../src/gossip/engine/swim/members.ts'

const settings = ENGINE_DEFAULTS

describe('the suspicion timeout', () => {
  test.each([
    { reporters: 1, nodes: 50, ms: 50_969 },
    { reporters: 2, nodes: 50, ms: 29_732 },
    { reporters: 3, nodes: 50, ms: 17_309 },
    { reporters: 4, nodes: 50, ms: 8495 },
    { reporters: 1, nodes: 10, ms: 30_000 },
    { reporters: 4, nodes: 10, ms: 5000 },
    { reporters: 4, nodes: 10_000, ms: 20_000 },
    { reporters: 1, nodes: 10_000, ms: 120_000 },
    { reporters: 1, nodes: 3, ms: 30_000 },
    { reporters: 2, nodes: 3, ms: 5000 },
    { reporters: 2, nodes: 4, ms: 5000 },
  ])('with $reporters reporters among $nodes nodes is $ms ms', ({ reporters, nodes, ms }) => {
    expect(Math.round(suspicionTimeoutMs(settings, { reporters, nodes }))).toBe(ms)
  })
})
