import fc from 'fast-check'
import { expect, test } from 'vitest'
import { type CacheEntry, EntryCache, type OwnedEntry } from '../../src/base/entry-cache.ts'

/** Test objects that list their own entries. Entries of `links` are shared. */
type Thing = readonly CacheEntry[]
type Things = ReadonlyMap<string, Thing>

const anyEntry = fc.record({
  table: fc.constantFrom('routes', 'links'),
  key: fc.constantFrom('1', '2', '3'),
  value: fc.constantFrom('a', 'b'),
})
/** A route's key includes its owner. Links are shared by all owners. */
const anyThings: fc.Arbitrary<Things> = fc
  .array(fc.uniqueArray(anyEntry, { selector: nameOf, maxLength: 4 }), { maxLength: 3 })
  .map((things) => {
    const own = (at: number) => (entry: CacheEntry) =>
      entry.table === 'links'
        ? { ...entry, key: `link ${entry.key}`, value: '' }
        : { ...entry, key: `${at}-${entry.key}` }
    return new Map(things.map((thing, at) => [`${at}`, thing.map(own(at))]))
  })

function nameOf({ table, key }: CacheEntry): string {
  return `${table} ${key}`
}

/** Fake tables that apply diffs and fail the test on an inconsistent operation. */
class Tables {
  readonly held = new Map<string, CacheEntry>()

  read(): OwnedEntry<string>[] {
    return [...this.held.values()].map((entry) => {
      return entry.table === 'routes' ? { ...entry, owner: entry.key.split('-')[0] } : entry
    })
  }

  change({ puts, drops }: ReturnType<EntryCache<string, Thing>['change']>): void {
    for (const { before, ...entry } of puts) {
      expect(this.held.get(nameOf(entry))?.value).toBe(before?.value)
      this.held.set(nameOf(entry), entry)
    }
    this.drop(drops)
  }

  drop(entries: readonly CacheEntry[]): void {
    for (const entry of entries) expect(this.held.delete(nameOf(entry)), nameOf(entry)).toBe(true)
  }
}

function open(): EntryCache<string, Thing> {
  return new EntryCache((thing) => thing, { shared: ['links'] })
}

/** Runs one reconcile round and returns the number of changed objects. */
function reconcile(tables: Tables, entries: EntryCache<string, Thing>, things: Things): number {
  const keys = new Set([...entries.keys(), ...things.keys()])
  const different = [...keys].filter((key) => {
    const thing = things.get(key)
    return thing === undefined ? entries.has(key) : !entries.isUpToDate(key, thing)
  })
  for (const key of different) tables.change(entries.change(key, things.get(key)))
  tables.drop(entries.takeOrphans())
  return different.length
}

test('tables converge to the entries of all objects from any initial content', () => {
  /** The foreign entries that a restarted daemon finds. Undefined means no restart. */
  const anyJunk = fc.option(fc.array(anyEntry), { nil: undefined })
  fc.assert(
    fc.property(fc.array(anyThings), anyThings, anyJunk, (...given) => {
      const [states, last, junk] = given
      const tables = new Tables()
      let entries = open()
      for (const things of states) reconcile(tables, entries, things)
      if (junk !== undefined) {
        for (const entry of junk) tables.held.set(nameOf(entry), entry)
        entries = open()
        entries.loadObserved(tables.read())
      }
      reconcile(tables, entries, last)
      const wanted = new Map([...last.values()].flat().map((entry) => [nameOf(entry), entry]))
      expect(new Map([...tables.held].sort())).toEqual(new Map([...wanted].sort()))
      expect(reconcile(tables, entries, last)).toBe(0)
      const fresh = open()
      fresh.loadObserved(tables.read())
      expect(reconcile(tables, fresh, last)).toBe(0)
    }),
  )
})

test('orphans exclude the entries of objects that are about to be programmed', () => {
  const entries = open()
  const [link, other] = ['eth0', 'eth1'].map((key) => ({ table: 'links', key, value: '' }))
  if (link === undefined || other === undefined) throw new Error('no entries')
  entries.loadObserved([link, other])
  expect(entries.orphans([[link]])).toEqual([other])
  expect(entries.orphans()).toEqual([link, other])
})

test('unused entries of retained tables are kept and reused', () => {
  const entries = new EntryCache<string, Thing>((thing) => thing, {
    retained: ['chains'],
  })
  const chain = { table: 'chains', key: '3', value: '' }
  entries.loadObserved([chain])
  expect(entries.takeOrphans()).toEqual([])
  expect(entries.isUpToDate('web', [chain])).toBe(true)
})
