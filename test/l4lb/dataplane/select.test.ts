import { describe, expect, test } from 'vitest'
import type { HostSupport } from '../../../src/l4lb/dataplane/open.ts'
import { chooseDataplane } from '../../../src/l4lb/dataplane/select.ts'

const EBPF: HostSupport = { kind: 'ebpf', isUsable: true, reason: 'programs load' }
const NFTABLES: HostSupport = { kind: 'nftables', isUsable: true, reason: 'it translates' }
const NO_EBPF: HostSupport = {
  ...EBPF,
  isUsable: false,
  reason: 'the kernel lacks cgroup_link',
}

describe('choosing a dataplane', () => {
  test('selects the first usable one', () => {
    const choice = chooseDataplane([NO_EBPF, NFTABLES], { dataplane: 'auto' })
    expect(choice).toEqual({ ...NFTABLES, selectionReason: 'first usable dataplane' })
  })

  test('keeps the one in the kernel if the option is auto', () => {
    const choice = chooseDataplane([EBPF, NFTABLES], { dataplane: 'auto' }, 'nftables')
    expect(choice).toEqual({ ...NFTABLES, selectionReason: 'it was already in the kernel' })
  })

  test('prefers the configured one to the one in the kernel', () => {
    const choice = chooseDataplane([EBPF, NFTABLES], { dataplane: 'ebpf' }, 'nftables')
    expect(choice).toEqual({ ...EBPF, selectionReason: '--dataplane ebpf is set' })
  })

  test('selects nftables next to dcos-net, or else the first usable one', () => {
    const options = { dataplane: 'ebpf', migration: 'serve' } as const
    expect(chooseDataplane([EBPF, NFTABLES], options, 'ebpf').kind).toBe('nftables')
    expect(chooseDataplane([EBPF, { ...NFTABLES, isUsable: false }], options).kind).toBe('ebpf')
  })

  test.each([
    { configured: 'ebpf' as const, probes: [NO_EBPF, NFTABLES] },
    { configured: 'auto' as const, probes: [NO_EBPF] },
  ])('fails with the reason when $configured does not work', ({ configured, probes }) => {
    expect(() => chooseDataplane(probes, { dataplane: configured })).toThrow(
      /ebpf: the kernel lacks cgroup_link/,
    )
  })
})
