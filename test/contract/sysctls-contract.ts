/** Contract test for `Sysctls`, run against both the fake and the kernel. */
import { expect, type TestContext, test } from 'vitest'
import type { SysctlApi } from '../../src/kernel/sysctls.ts'

const TTL = 'ipv4/ip_default_ttl'
const MISSING = 'ipv4/no_such_setting'

/** @param open returns sysctls in which `ipv4/ip_default_ttl` is 64 */
export function sysctlsContract(
  name: string,
  open: (ctx: TestContext) => Promise<SysctlApi>,
): void {
  test(`${name} return written values and omit missing names`, async (ctx) => {
    const sysctls = await open(ctx)
    expect(await sysctls.read([MISSING, TTL])).toEqual(new Map([[TTL, '64']]))
    await sysctls.write(TTL, '77')
    expect(await sysctls.read([TTL])).toEqual(new Map([[TTL, '77']]))
    const refusal = { code: 'KERNEL_OPERATION_FAILED' }
    await expect(sysctls.write(MISSING, '1')).rejects.toMatchObject(refusal)
  })
}
