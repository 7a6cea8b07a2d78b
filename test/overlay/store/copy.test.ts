import { expect, test, vi } from 'vitest'
import { dumpStore, restoreStore } from '../../../src/overlay/store/copy.ts'
import { MemoryStore, MemoryTree } from '../memory-store.ts'

const ALLOCATIONS = {
  networks: 'ours',
  'subnets/a/1': 'subnet',
  'vteps/1': 'vtep',
  'nodes/a': 'lease',
}

function storeOf(values: Record<string, string>): MemoryStore {
  const tree = new MemoryTree()
  for (const [path, value] of Object.entries(values)) tree.create(path, value)
  return new MemoryStore(tree)
}

async function copyTo(target: MemoryStore): Promise<void> {
  const content = await dumpStore(storeOf({ id: 'current', ...ALLOCATIONS }))
  await restoreStore(target, content, {
    isOwnManifest: (text) => text === 'ours',
    currentId: 'current',
  })
}

test('copies all allocations but not the store’s id, and leaves unrelated data alone', async () => {
  const target = storeOf({ mesos: 'unrelated' })
  await copyTo(target)
  for (const [path, value] of Object.entries({ ...ALLOCATIONS, mesos: 'unrelated', id: undefined }))
    expect((await target.read(path))?.value).toBe(value)
})

test.for([{ networks: 'theirs' }, {}])(
  'does not overwrite the claims of another cluster (%o)',
  async (manifest) => {
    const target = storeOf({ ...manifest, 'vteps/2': 'vtep' })
    await expect(copyTo(target)).rejects.toMatchObject({ code: 'STORE_MOVE_FAILED' })
    expect(await target.read('vteps/2')).toBeDefined()
  },
)

test.for([
  { id: 'current', vteps: ['2'] },
  { id: 'former', vteps: ['1'] },
])(
  'replaces this cluster’s claims only in a store that is not in use ($id)',
  async ({ id, vteps }) => {
    const target = storeOf({ id, networks: 'ours', 'vteps/2': 'vtep' })
    await copyTo(target)
    expect([...(await target.readAll('vteps')).keys()]).toEqual(vteps)
  },
)

test('removes the manifest last, so that an interrupted copy can be repeated', async () => {
  const target = storeOf({ networks: 'ours', 'vteps/2': 'vtep' })
  const remove = vi.spyOn(target, 'remove')
  await copyTo(target)
  expect(remove.mock.calls.slice(0, 2).map(([path]) => path)).toEqual(['vteps', 'networks'])
})

test.for(['current', undefined])(
  'fails on a read-only store with nothing to copy (id %s)',
  async (currentId) => {
    const target = storeOf({ id: 'current' })
    target.create = () => Promise.reject(new Error('read-only'))
    await expect(
      restoreStore(target, new Map(), { isOwnManifest: () => true, currentId }),
    ).rejects.toThrow('read-only')
  },
)
