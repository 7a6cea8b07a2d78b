import { mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, onTestFinished } from 'vitest'
import { type BpfMap, openPinnedMap } from '../../../src/kernel/bpf.ts'
import { loadAddon } from '../../../src/kernel/native.ts'
import { findBpfMount } from '../../../src/kernel/procfs.ts'
import { bpfMapContract, HASH_SHAPE } from '../../contract/bpf-map-contract.ts'
import { requireFeature } from '../../feature.ts'

/** Shared by all tests, because loading takes the kernel half a second. */
let loading: ReturnType<typeof load> | undefined
afterAll(async () => {
  if (loading === undefined) return
  const { object, pinDirectory } = await loading
  object.close()
  await rm(pinDirectory, { recursive: true })
})

bpfMapContract('a BPF map of the kernel', async (ctx) => {
  await requireFeature(ctx, 'root')
  await requireFeature(ctx, 'ebpf')
  loading ??= load()
  const { object, pinDirectory } = await loading
  await clear(object.map('slots'), object.map('ranges'))
  const [hash, array] = [object.map('slots'), object.map('ranges')]
  const foreign = await openPinnedMap(join(pinDirectory, 'slots'))
  onTestFinished(() => {
    for (const map of [hash, foreign, array]) map.close()
  })
  return { hash, foreign, array }
})

async function load() {
  // If this process dies, the next conformance fixture removes the directory.
  const pinDirectory = join((await findBpfMount()) ?? '', `nsv-conf-${process.pid}`)
  await mkdir(pinDirectory, { recursive: true })
  const object = await loadAddon().BpfObject.load({
    object: 'l4lb',
    pinDirectory,
    constants: { has_set_retval: 0 },
    maxEntries: { slots: HASH_SHAPE.maxEntries },
  })
  return { object, pinDirectory }
}

async function clear(hash: BpfMap, array: BpfMap): Promise<void> {
  await hash.delete((await hash.dump()).keys)
  const { keys, values } = await array.dump()
  await array.update(keys, new Uint8Array(values.length))
  for (const map of [hash, array]) map.close()
}
