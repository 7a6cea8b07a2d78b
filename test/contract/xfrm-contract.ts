/** Contract tests for `Xfrm`, run against both the fake and the kernel, which is the reference. */
import { beforeEach, describe, expect, type TestContext, test } from 'vitest'
import type {
  EspPolicy,
  EspSa,
  IpsecXfrmApi,
  ObservedEspSa,
  XfrmOperation,
} from '../../src/kernel/xfrm.ts'
import type { Ip } from '../../src/model/ip.ts'

const REQUEST_ID = 7
const PORT = 64001
const ONE = '10.0.0.1' as Ip
const TWO = '10.0.0.2' as Ip

const STATE: EspSa = {
  source: ONE,
  destination: TWO,
  spi: 0x1001,
  requestId: REQUEST_ID,
  port: PORT,
  secret: Uint8Array.from({ length: 36 }, (_, index) => index + 1),
}
const STATE6: EspSa = {
  ...STATE,
  source: 'fd00::1' as Ip,
  destination: 'fd00::2' as Ip,
}

const CLOSED: EspPolicy = { direction: 'out', family: 4, port: PORT, priority: 2000 }
const DEMANDED: EspPolicy = {
  direction: 'in',
  family: 6,
  port: PORT,
  priority: 2000,
  requestId: REQUEST_ID,
}
const SENT: EspPolicy = {
  ...CLOSED,
  source: ONE,
  destination: TWO,
  priority: 1000,
  requestId: REQUEST_ID,
  spi: STATE.spi,
}

/** @param open returns the IPsec state of a new namespace for each test */
export function xfrmContract(
  title: string,
  open: (ctx: TestContext) => Promise<IpsecXfrmApi>,
): void {
  describe(title, () => {
    let xfrm: IpsecXfrmApi
    beforeEach(async (ctx) => {
      xfrm = await open(ctx)
    })

    const answers = async (...operations: readonly XfrmOperation[]): Promise<readonly string[]> =>
      (await xfrm.apply(operations)).map(({ name }) => name)

    test('lists SAs as they were created, except those with another request id', async () => {
      const other = { ...STATE, spi: 0x1002, requestId: 8 }
      const made = [STATE, STATE6, other].map((state) => ({ kind: 'addState', state }) as const)
      expect(await answers(...made)).toEqual(['OK', 'OK', 'OK'])
      const states = await xfrm.states(REQUEST_ID)
      expect(byAddress(states)).toEqual([STATE, STATE6].map((state) => ({ ...state, packets: 0 })))
      expect(await answers({ kind: 'deleteState', state: STATE })).toEqual(['OK'])
      expect(await xfrm.states(REQUEST_ID)).toHaveLength(1)
    })

    test('allows one SA per destination and SPI, regardless of the source', async () => {
      const again = { ...STATE, source: '10.0.0.3' as Ip }
      const operations = [STATE, again].map((state) => ({ kind: 'addState', state }) as const)
      expect(await answers(...operations)).toEqual(['OK', 'EEXIST'])
      const gone = { kind: 'deleteState', state: STATE } as const
      expect(await answers(gone, gone)).toEqual(['OK', 'ESRCH'])
    })

    test('lists SPs as they were created and replaces them in place', async () => {
      const policies = [CLOSED, DEMANDED, SENT]
      const made = policies.map((policy) => ({ kind: 'addPolicy', policy }) as const)
      expect(await answers(...made)).toEqual(['OK', 'OK', 'OK'])
      expect(new Set(await xfrm.policies(PORT))).toEqual(new Set(policies))
      expect(await xfrm.policies(64000)).toEqual([])
      const next = { ...SENT, spi: 0x1003 }
      expect(await answers({ kind: 'addPolicy', policy: next })).toEqual(['EEXIST'])
      expect(await answers({ kind: 'replacePolicy', policy: next })).toEqual(['OK'])
      expect(new Set(await xfrm.policies(PORT))).toEqual(new Set([CLOSED, DEMANDED, next]))
      const gone = { kind: 'deletePolicy', policy: SENT } as const
      expect(await answers(gone, gone)).toEqual(['OK', 'ENOENT'])
      expect(await xfrm.policies(PORT)).toHaveLength(2)
    })
  })
}

function byAddress(states: readonly ObservedEspSa[]): ObservedEspSa[] {
  const plain = states.map((state) => ({ ...state, secret: Uint8Array.from(state.secret) }))
  return plain.sort((one, other) => one.source.localeCompare(other.source))
}
