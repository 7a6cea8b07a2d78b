/** Valibot schemas that several components use to parse external JSON. */
import * as v from 'valibot'

/** A non-negative integer. */
export const countSchema: v.GenericSchema<number> = v.pipe(
  v.number(),
  v.safeInteger(),
  v.minValue(0),
)

/**
 * Builds a schema that accepts a string if `parse` does, and outputs the value that `parse`
 * returns.
 */
export function parsedString<T>(
  parse: (text: string) => T | undefined,
): v.GenericSchema<string, T> {
  const accepted = v.custom<T>((value) => value !== undefined)
  return v.pipe(v.string(), v.transform<string, unknown>(parse), accepted)
}

/**
 * Parses JSON text or UTF-8 bytes. Returns undefined if the input is not valid JSON or does not
 * match the schema.
 */
export function parseJson<Schema extends v.GenericSchema>(
  schema: Schema,
  input: string | Uint8Array,
): v.InferOutput<Schema> | undefined {
  let json: unknown
  try {
    json = JSON.parse(typeof input === 'string' ? input : Buffer.from(input).toString())
  } catch {
    return undefined
  }
  const result = v.safeParse(schema, json, { abortEarly: true })
  return result.success ? result.output : undefined
}
