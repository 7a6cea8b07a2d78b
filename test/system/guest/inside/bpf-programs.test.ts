/** Run by `test/system/guest/ipvs.test.ts`, in a guest without BTF, whose verifier is stricter than that of newer kernels. */
import { mkdir } from 'node:fs/promises'
import { expect, test } from 'vitest'
import { loadBpfObject } from '../../../../src/kernel/bpf.ts'
import { CGROUP_PROGRAMS } from '../../../../src/l4lb/dataplane/ebpf/ebpf.ts'
import { loadEbpf } from '../../../../src/l4lb/dataplane/ebpf/loader.ts'
import { requireFeature } from '../../../feature.ts'

test('the eBPF dataplane attaches its programs to a cgroup', async (ctx) => {
  await requireFeature(ctx, 'root')
  await requireFeature(ctx, 'ebpf')
  const cgroup = '/sys/fs/cgroup/nsv-guest'
  await mkdir(cgroup)
  const kernel = await loadEbpf({ cgroup, pinDirectory: '/sys/fs/bpf/nsv-guest' })
  for (const program of CGROUP_PROGRAMS) await kernel.attach(program)
  expect(await kernel.areAttached(CGROUP_PROGRAMS)).toBe(true)
  kernel.close()
})

test('the verifier accepts the programs of the overlay’s fast path', async (ctx) => {
  await requireFeature(ctx, 'root')
  await requireFeature(ctx, 'ebpf')
  const pinDirectory = '/sys/fs/bpf/nsv-guest/overlay'
  // Unlike x86-64 and arm64, User Mode Linux forbids the unaligned reads of an IP header that arrives through a tunnel.
  const leftOut = ['from_uplink', 'from_wireguard', 'to_wireguard']
  const object = await loadBpfObject({ object: 'overlay', pinDirectory, constants: {}, leftOut })
  expect(await object.programId('from_container')).toBeGreaterThan(0)
  object.close()
})
