/**
 * Numbers of 32 bits as both planes' maps hold them: in the machine's order, which is
 * little-endian on all machines that navstar supports.
 *
 * Written byte by byte: a view of another type would move each small array out of the heap.
 */

/** Reads a number. */
export function readWord(bytes: Uint8Array, offset: number): number {
  return readHalf(bytes, offset) + readHalf(bytes, offset + 2) * 65_536
}

/** Writes a number. */
export function writeWord(value: number, bytes: Uint8Array, offset: number): void {
  bytes[offset] = value
  bytes[offset + 1] = value >>> 8
  bytes[offset + 2] = value >>> 16
  bytes[offset + 3] = value >>> 24
}

/** Numbers one after another. */
export function words(values: readonly number[]): Uint8Array {
  const bytes = new Uint8Array(values.length * 4)
  for (let index = 0; index < values.length; index++)
    writeWord(values[index] ?? 0, bytes, index * 4)
  return bytes
}

function readHalf(bytes: Uint8Array, offset: number): number {
  return (bytes[offset] ?? 0) | ((bytes[offset + 1] ?? 0) << 8)
}

/** V8 keeps so small arrays in its heap: a copy costs less than to ask for their `buffer`. */
const MOST_BYTES_IN_HEAP = 64

/** Bytes as text, a character each: such texts can be compared, and are keys of maps. */
export function textOf(bytes: Uint8Array): string {
  if (bytes.length <= MOST_BYTES_IN_HEAP) return Buffer.from(bytes).toString('latin1')
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1')
}

/** Bytes as texts of one length: to make many at once costs little more than one. */
export function textsOf(bytes: Uint8Array, sizeBytes: number): string[] {
  const all = textOf(bytes)
  const texts: string[] = []
  for (let at = 0; at < all.length; at += sizeBytes) texts.push(all.slice(at, at + sizeBytes))
  return texts
}

/** The bytes of such texts, one after another. */
export function bytesOf(texts: readonly string[]): Uint8Array {
  return Buffer.from(texts.join(''), 'latin1')
}

/** A number as text of its bytes; there are few, and each is asked for very often. */
export function wordText(value: number): string {
  const known = WORD_TEXTS[value]
  if (known !== undefined) return known
  const text = textOf(words([value]))
  if (value < MOST_WORD_TEXTS) WORD_TEXTS[value] = text
  return text
}

const WORD_TEXTS: string[] = []
const MOST_WORD_TEXTS = 65_536
