/**
 * Contract tests for `Conntrack`, run against both the fake and the kernel, which is the reference.
 */
import { beforeEach, describe, expect, type TestContext, test } from 'vitest'
import {
  type ConntrackApi,
  type ConntrackEndpoint,
  type ConntrackEntry,
  type ConntrackFilter,
  matchesFilter,
} from '../../src/kernel/conntrack.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Protocol } from '../../src/model/port.ts'

/** An initially empty conntrack table. */
interface OpenedConntrack {
  readonly conntrack: ConntrackApi
  insert(entry: ConntrackEntry): void | Promise<void>
}

const VIP = at('11.0.0.1', 53)
const VIP6 = at('fd01:c::5', 53)
const ONE = at('10.0.0.1', 5353)
const TWO = at('10.0.0.2', 5353)
const SIX = at('fd00::1', 5353)

/** Covers two backends of one VIP, one backend via another VIP, protocol and port, and IPv6. */
const ENTRIES: readonly ConntrackEntry[] = [
  entry('udp', at('10.0.0.9', 1001), VIP, ONE),
  entry('udp', at('10.0.0.9', 1002), VIP, ONE),
  entry('udp', at('10.0.0.9', 1003), VIP, TWO),
  entry('udp', at('10.0.0.9', 1004), at('11.0.0.2', 53), ONE),
  entry('udp', at('10.0.0.9', 1005), at('11.0.0.1', 54), ONE),
  entry('udp', at('10.0.0.9', 1006), VIP, at('10.0.0.1', 5354)),
  entry('udp', at('10.0.0.9', 1007), ONE, ONE),
  entry('tcp', at('10.0.0.9', 1001), VIP, ONE),
  entry('udp', at('fd00::9', 1001), VIP6, SIX),
]

const CASES: readonly {
  readonly name: string
  readonly flows: readonly ConntrackFilter[]
  readonly count: number
}[] = [
  { name: 'no flow', flows: [], count: 0 },
  { name: 'a VIP at a backend', flows: [flow('udp', VIP, ONE)], count: 2 },
  { name: 'a VIP at all backends', flows: [flow('udp', VIP)], count: 4 },
  { name: 'a VIP by TCP', flows: [flow('tcp', VIP)], count: 1 },
  { name: 'IPv6', flows: [flow('udp', VIP6, SIX)], count: 1 },
  { name: 'IPv6 at all backends', flows: [flow('udp', VIP6)], count: 1 },
  { name: 'IPv6 at another backend', flows: [flow('udp', VIP6, at('fd00::2', 5353))], count: 0 },
  { name: 'a backend without a VIP', flows: [flow('udp', ONE, ONE)], count: 1 },
  {
    name: 'several flows, one named twice',
    flows: [flow('udp', VIP, TWO), flow('udp', VIP), flow('tcp', VIP, ONE), flow('udp', VIP6)],
    count: 6,
  },
  {
    name: 'many VIPs of a backend',
    flows: [VIP, at('11.0.0.2', 53), at('11.0.0.1', 54), at('11.0.0.5', 1), VIP6].map((vip) =>
      flow('udp', vip, ONE),
    ),
    count: 4,
  },
  {
    name: 'many backends of a VIP',
    flows: [ONE, TWO, at('10.0.0.1', 5354), at('10.0.0.3', 1), SIX].map((backend) =>
      flow('udp', VIP, backend),
    ),
    count: 4,
  },
  {
    name: 'many backends of an IPv6 VIP, one of them',
    flows: [SIX, ...[2, 3, 4, 5].map((number) => at(`fd00::${number}`, 5353))].map((backend) =>
      flow('udp', VIP6, backend),
    ),
    count: 1,
  },
  {
    name: 'flows that there are not',
    flows: [flow('tcp', VIP6), flow('udp', at('11.0.0.3', 53))],
    count: 0,
  },
]

export function conntrackContract(
  title: string,
  open: (ctx: TestContext) => Promise<OpenedConntrack>,
): void {
  describe(title, () => {
    let opened: OpenedConntrack
    beforeEach(async (ctx) => {
      opened = await open(ctx)
      for (const one of ENTRIES) await opened.insert(one)
    })

    test.each(CASES)(
      '$name: finds and deletes exactly $count entries',
      async ({ flows, count }) => {
        const { conntrack } = opened
        const isMeant = (one: ConntrackEntry) => flows.some((wanted) => matchesFilter(one, wanted))
        const found = await conntrack.entries(flows)
        expect(texts(found)).toEqual(texts(ENTRIES.filter(isMeant)))
        expect(found).toHaveLength(count)
        expect(await conntrack.delete(flows)).toBe(count)
        expect(await conntrack.entries(flows)).toEqual([])
        const remaining = ENTRIES.filter((one) => !isMeant(one))
        expect(texts(await conntrack.entries(ENTRIES.map(flowOf)))).toEqual(texts(remaining))
        expect(await conntrack.delete(flows)).toBe(0)
      },
    )

    test('tracks new connections, skipping known ones and those whose reply tuple is in use', async () => {
      const { conntrack } = opened
      const from = (port: number) => ({ source: at('10.0.0.9', port), destination: ONE })
      // 1001 reaches ONE through the VIP; 1003 is tracked twice.
      const given = [from(1001), from(1002), from(1003), from(1003)]
      given.push({ source: at('fd00::9', 1002), destination: SIX })
      expect(await conntrack.track(given, 500)).toBe(3)
      expect(await conntrack.track(given, 500)).toBe(0)
      const found = await conntrack.entries([flow('tcp', ONE), flow('tcp', SIX)])
      const wanted = [given[1], given[2], given[4]].flatMap((original) =>
        original === undefined
          ? []
          : [{ original, reply: { source: original.destination, destination: original.source } }],
      )
      expect(texts(found)).toEqual(
        texts(wanted.map((tuples) => ({ protocol: 'tcp', ...tuples, timeoutSeconds: 500 }))),
      )
    })

    test('tracks a connection whose reply tuple belongs to a closed connection', async () => {
      const { conntrack, insert } = opened
      const [open, over] = [at('10.0.0.9', 1010), at('10.0.0.9', 1011)]
      await insert(entry('tcp', open, VIP, ONE))
      await insert({ ...entry('tcp', over, VIP, ONE), isOver: true })
      await insert({ ...entry('tcp', at('fd00::9', 1011), VIP6, SIX), isOver: true })
      const given = [
        { source: open, destination: ONE },
        { source: over, destination: ONE },
        { source: at('fd00::9', 1011), destination: SIX },
      ]
      expect(await conntrack.track(given, 500)).toBe(2)
      const left = await conntrack.entries([flow('tcp', VIP), flow('tcp', VIP6)])
      expect(left.map(({ original }) => original.source.port).sort()).toEqual([1001, 1010])
      const tracked = await conntrack.entries([flow('tcp', ONE), flow('tcp', SIX)])
      expect(tracked.map(({ original }) => original.source.port)).toEqual([1011, 1011])
      expect(tracked.map(({ isOver }) => isOver === true)).toEqual([false, false])
    })

    test('lists the direct connections of a source, and forgets exactly the given ones', async () => {
      const { conntrack } = opened
      const own = [
        { source: at('10.0.0.9', 1002), destination: ONE },
        { source: at('fd00::9', 1002), destination: SIX },
      ]
      const other = { source: at('10.0.0.8', 1002), destination: ONE }
      await conntrack.track([...own, other], 500)
      const sources = own.map(({ source }) => source.address)
      expect(new Set(await conntrack.direct(sources))).toEqual(new Set(own))
      expect([await conntrack.untrack(own), await conntrack.untrack(own)]).toEqual([2, 0])
      expect(await conntrack.direct([...sources, other.source.address])).toEqual([other])
    })

    test('lists only translated TCP connections as unreplied', async () => {
      const { conntrack } = opened
      await conntrack.track([{ source: at('10.0.0.9', 1002), destination: ONE }], 500)
      const translated = entry('tcp', at('10.0.0.9', 1001), VIP, ONE)
      expect(texts(await conntrack.unanswered())).toEqual(texts([translated]))
    })

    test('deletes only the unreplied connections of the given flows', async () => {
      const { conntrack } = opened
      await conntrack.track([{ source: at('10.0.0.9', 1002), destination: ONE }], 500)
      const others = [flow('tcp', ONE), flow('udp', VIP), flow('tcp', VIP, TWO)]
      expect(await conntrack.deleteUnanswered(others)).toBe(0)
      expect(await conntrack.deleteUnanswered([flow('tcp', VIP, ONE)])).toBe(1)
      expect(await conntrack.unanswered()).toEqual([])
      expect(await conntrack.count()).toBe(ENTRIES.length)
    })

    test('counts all entries', async () => {
      expect(await opened.conntrack.count()).toBe(ENTRIES.length)
      await opened.conntrack.delete([flow('tcp', VIP)])
      expect(await opened.conntrack.count()).toBe(ENTRIES.length - 1)
    })

    test('reports the remaining timeout of a connection', async () => {
      const [found] = await opened.conntrack.entries([flow('tcp', VIP)])
      expect(found?.timeoutSeconds).toBeGreaterThan(500)
      expect(found?.timeoutSeconds).toBeLessThanOrEqual(600)
    })
  })
}

function at(address: string, port: number): ConntrackEndpoint {
  return { address: address as Ip, port }
}

function entry(
  protocol: Protocol,
  client: ConntrackEndpoint,
  ...[vip, backend]: readonly [ConntrackEndpoint, ConntrackEndpoint]
): ConntrackEntry {
  return {
    protocol,
    original: { source: client, destination: vip },
    reply: { source: backend, destination: client },
    timeoutSeconds: 600,
  }
}

function flow(
  protocol: Protocol,
  originalDestination: ConntrackEndpoint,
  replySource?: ConntrackEndpoint,
): ConntrackFilter {
  return { protocol, originalDestination, ...(replySource && { replySource }) }
}

function flowOf(one: ConntrackEntry): ConntrackFilter {
  return flow(one.protocol, one.original.destination, one.reply.source)
}

/** Formats entries without their time-dependent fields. */
function texts(entries: readonly ConntrackEntry[]): readonly string[] {
  return entries
    .map(({ protocol, original, reply }) => JSON.stringify({ protocol, original, reply }))
    .sort()
}
