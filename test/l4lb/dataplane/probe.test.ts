import { describe, expect, test } from 'vitest'
import { chooseDataplane, type HostSupport } from '../../../src/l4lb/dataplane/open.ts'

const EBPF: HostSupport = { kind: 'ebpf', isUsable: true, reason: 'programs load' }
const NFTABLES: HostSupport = { kind: 'nftables', isUsable: true, reason: 'it translates' }
const NO_EBPF: HostSupport = {
  ...EBPF,
  isUsable: false,
  reason: 'the kernel lacks cgroup_link',
}

describe('choosing a dataplane', () => {
  test('selects the first usable one', () => {
    const choice = chooseDataplane([NO_EBPF, NFTABLES], { configured: 'auto' })
    expect(choice).toEqual({ ...NFTABLES, selectionReason: 'first usable dataplane' })
  })

  test('selects the saved override if the configuration is auto', () => {
    const choice = chooseDataplane([EBPF, NFTABLES], { configured: 'auto', switched: 'nftables' })
    expect(choice).toEqual({
      ...NFTABLES,
      selectionReason: 'selected by navstar host dataplane switch',
    })
  })

  test('prefers the configuration, and reports the ignored override', () => {
    const wishes = { configured: 'ebpf', switched: 'nftables' } as const
    const choice = chooseDataplane([EBPF, NFTABLES], wishes)
    expect(choice).toMatchObject({ kind: 'ebpf', selectionReason: '--dataplane ebpf is set' })
    expect(choice.note).toBe(
      'navstar host dataplane switch nftables is overridden by --dataplane ebpf',
    )
  })

  test('reports an override that is no longer usable', () => {
    const choice = chooseDataplane([NO_EBPF, NFTABLES], { configured: 'auto', switched: 'ebpf' })
    expect(choice.kind).toBe('nftables')
    expect(choice.note).toMatch(/ebpf.*does not work: the kernel lacks cgroup_link/)
  })

  test.each([
    { configured: 'ebpf' as const, probes: [NO_EBPF, NFTABLES] },
    { configured: 'auto' as const, probes: [NO_EBPF] },
  ])('fails with the reason when $configured does not work', ({ configured, probes }) => {
    expect(() => chooseDataplane(probes, { configured })).toThrow(
      /ebpf: the kernel lacks cgroup_link/,
    )
  })
})
