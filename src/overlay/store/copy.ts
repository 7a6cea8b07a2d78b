/**
 * Copies the allocations to a new store during a move. The old store keeps serving meanwhile, so
 * the copy can miss the last writes. To the nodes it is a recent backup, and they write the
 * difference back (`docs/design/adr/0021-store-repair.md`).
 */
import { NavstarError } from '../../base/errors.ts'
import { LEASES_PATH, MANIFEST_PATH, SUBNETS_PATH, VTEPS_PATH } from '../subnets/schema.ts'
import { STORE_ID_PATH } from './agreement.ts'
import type { KeyValueStore, VersionedValue } from './store.ts'

/** The values of a store by path. A parent precedes its children. */
export type StoreContent = ReadonlyMap<string, VersionedValue>

const COPIED_PATHS: readonly string[] = [MANIFEST_PATH, SUBNETS_PATH, VTEPS_PATH, LEASES_PATH]
/** The number of concurrent writes to ZooKeeper. */
const BATCH = 200

/**
 * Reads the networks, claims and leases. The leases are read last: a node lists a claim in its
 * lease before it writes the claim, so the copied leases cover all new claims.
 *
 * @throws NavstarError `STORE_UNREACHABLE`, `STORE_FORBIDDEN`
 */
export async function dumpStore(store: KeyValueStore): Promise<StoreContent> {
  const content = new Map(
    [...(await store.readAll(''))].filter(([path]) => COPIED_PATHS.includes(path)),
  )
  const addChildren = async (parent: string): Promise<readonly string[]> => {
    const children = [...(await store.readAll(parent))]
    for (const [name, stored] of children) content.set(`${parent}/${name}`, stored)
    return children.map(([name]) => `${parent}/${name}`)
  }
  for (const pool of await addChildren(SUBNETS_PATH)) await addChildren(pool)
  await addChildren(VTEPS_PATH)
  await addChildren(LEASES_PATH)
  return content
}

interface OverwriteGuards {
  /** Returns true if the stored network definitions belong to this cluster. */
  readonly isOwnManifest: (text: string) => boolean
  /** The id of the store in use, which must not be overwritten. */
  readonly currentId: string | undefined
}

/**
 * Replaces the allocations in a ZooKeeper store. Data that this cluster left there earlier is
 * removed first, because an outdated lease would look like that of a cloned host.
 *
 * @throws NavstarError `STORE_MOVE_FAILED` if the store has other data; `STORE_UNREACHABLE`,
 *   `STORE_FORBIDDEN`
 */
export async function restoreStore(
  store: KeyValueStore,
  content: StoreContent,
  { isOwnManifest, currentId }: OverwriteGuards,
): Promise<void> {
  const existing = await store.readAll('')
  // Only the URL changes, for example its credentials or its list of servers.
  if (currentId !== undefined && existing.get(STORE_ID_PATH)?.value === currentId)
    return assertWritable(store)
  const manifest = existing.get(MANIFEST_PATH)
  const outdated = [...existing].filter(([path]) => COPIED_PATHS.includes(path))
  if (outdated.length > 0 && (manifest === undefined || !isOwnManifest(manifest.value))) {
    const cause = 'the path holds data that is not known to be this cluster’s; choose an empty path'
    throw new NavstarError('STORE_MOVE_FAILED', { attempt: 'copy the store to ZooKeeper', cause })
  }
  // The manifest is removed last and written first, so that an interrupted copy can be repeated.
  const isManifest = ([path]: readonly [string, unknown]) => path === MANIFEST_PATH
  for (const [path, { version }] of outdated.filter((entry) => !isManifest(entry)))
    await store.remove(path, version)
  if (manifest !== undefined) await store.remove(MANIFEST_PATH, manifest.version)
  await assertWritable(store)
  const entries = [...content].sort(
    (left, right) => Number(isManifest(right)) - Number(isManifest(left)),
  )
  for (let start = 0; start < entries.length; start += BATCH) {
    const batch = entries.slice(start, start + BATCH)
    await Promise.all(batch.map(([path, { value }]) => store.create(path, value)))
  }
}

/** A move must fail on a store that rejects writes, even if there is nothing to copy. */
async function assertWritable(store: KeyValueStore): Promise<void> {
  const path = 'write-test'
  await store.remove(path, (await store.create(path, ''))?.version ?? 0)
}
