/** The elements that a service needs in the table, and whose an element is: pure. Keys and values are bytes as text. */
import type { Entry, EntryChange, FoundEntry, SpecialTables } from '../../../base/entries.ts'
import type { Nftables } from '../../../kernel/nftables.ts'
import { FAMILIES } from '../../../kernel/nftables-rules.ts'
import { type Family, familyOf } from '../../../model/ip.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../../model/vip.ts'
import { bytesOf, textOf, textsOf, wordText } from '../words.ts'
import { encodeSlotDraw } from './draw.ts'
import { addElements, deleteElements, type ElementOperation } from './element-operations.ts'
import { decodeVip, encodeEndpoints, encodeVipKey } from './elements.ts'
import { LENGTHS, specOf, TABLE } from './ruleset.ts'
import { formOf } from './service-form.ts'
import { slotClassOf } from './slot-classes.ts'

/** Stands for the chain that draws one of so many slots in such a way; the others are sets of the table. */
export const CLASSES = 'classes'

/** Sets that tell what is served. */
const SERVICE_SETS = ['vips4', 'slots4', 'self4', 'vips6', 'slots6', 'self6'] as const

/** What several services may need; unused classes go by themselves, see slot-classes.ts. */
export const SPECIAL_TABLES: SpecialTables = {
  shared: [CLASSES, 'self4', 'self6'],
  spare: [CLASSES],
}

/**
 * The elements of a service, and the class that its slots are of. A backend without a slot stays in `self…`: its open
 * connections still need the rules on stray segments, and when very many are doubted only slots change.
 */
export function entriesOf(service: Service): readonly Entry[] {
  const family = familyOf(service.address)
  const { draw, slots } = formOf(service)
  const vip = textOf(encodeVipKey(service))
  const entries = [{ table: `vips${family}`, key: vip, value: wordText(encodeSlotDraw(draw)) }]
  const { backends } = service
  const endpoints = textsOf(encodeEndpoints(backends, family), LENGTHS[family].endpoint)
  const textOfBackend = new Map(backends.map((each, at) => [each, endpoints[at] ?? '']))
  const [slotTable, selfTable] = [`slots${family}`, `self${family}`]
  for (const [slot, backend] of slots.entries()) {
    const key = vip + wordText(slot)
    entries.push({ table: slotTable, key, value: textOfBackend.get(backend) ?? '' })
  }
  const { addressBytes } = FAMILIES[family]
  for (const address of new Set(endpoints.map((each) => each.slice(0, addressBytes)))) {
    entries.push({ table: selfTable, key: address + address, value: '' })
  }
  if (slots.length > 0) entries.push({ table: CLASSES, key: slotClassOf(family, draw), value: '' })
  return entries
}

/** Reads what of the table is there and intact. @throws NavstarError `KERNEL_READ_FAILED` */
export async function readEntries(
  nftables: Nftables,
  { classes, sets }: { readonly classes: Iterable<string>; readonly sets: ReadonlySet<string> },
): Promise<readonly FoundEntry<ServiceKey>[]> {
  const found = [...classes].map((key): FoundEntry<ServiceKey> => {
    return { table: CLASSES, key, value: '' }
  })
  for (const set of SERVICE_SETS.filter((each) => sets.has(each))) {
    const { keyLength, valueLength = 0 } = specOf(set)
    const elements = await nftables.elements({ table: TABLE, set, keyLength, valueLength })
    const [keys, values] = [textOf(elements.keys), textOf(elements.values)]
    const { vipKey } = LENGTHS[familyIn(set)]
    const owners = new Map<string, ServiceKey | undefined>()
    for (let at = 0; at * keyLength < keys.length; at++) {
      const key = keys.slice(at * keyLength, (at + 1) * keyLength)
      const value = values.slice(at * valueLength, (at + 1) * valueLength)
      const vip = key.slice(0, vipKey)
      if (!owners.has(vip)) owners.set(vip, ownerOf(set, vip))
      found.push({ table: set, key, value, owner: owners.get(vip) })
    }
  }
  return found
}

/** An element of `self…` may be of many services. */
function ownerOf(set: (typeof SERVICE_SETS)[number], vip: string): ServiceKey | undefined {
  if (set.startsWith('self')) return undefined
  const address = decodeVip(bytesOf([vip]), 0, familyIn(set))
  return address && serviceKeyOf(address)
}

function familyIn(set: (typeof SERVICE_SETS)[number]): Family {
  return set.endsWith('4') ? 4 : 6
}

/** What changes the elements of sets; one that gets another value is deleted first. */
export function elementOperations({ puts, drops }: EntryChange): ElementOperation[] {
  const isElement = ({ table }: Entry) => table !== CLASSES
  const stale = [...drops, ...puts.filter(({ before }) => before !== undefined)].filter(isElement)
  return [
    ...[...Map.groupBy(stale, ({ table }) => table)].map(([set, own]) =>
      deleteElements(set, keysOf(own)),
    ),
    ...[...Map.groupBy(puts.filter(isElement), ({ table }) => table)].map(([set, own]) => {
      const isMap = specOf(set).isMap === true
      return addElements(set, {
        keys: keysOf(own),
        ...(isMap && { values: bytesOf(own.map(({ value }) => value)) }),
      })
    }),
  ]
}

function keysOf(entries: readonly Entry[]): Uint8Array {
  return bytesOf(entries.map(({ key }) => key))
}
