/**
 * Returns the 64-bit FNV-1a hash of the text's UTF-8 bytes, folded to `digits` hexadecimal digits.
 *
 * **Source:** draft-eastlake-fnv, sections 2 and 3
 */
export function fnv1a(text: string, digits: number): string {
  let hash = 0xcbf2_9ce4_8422_2325n
  for (const byte of new TextEncoder().encode(text))
    hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x0100_0000_01b3n)
  const bits = digits * 4
  return BigInt.asUintN(bits, hash ^ (hash >> BigInt(bits)))
    .toString(16)
    .padStart(digits, '0')
}
