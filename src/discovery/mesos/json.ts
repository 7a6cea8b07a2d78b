/**
 * Typed accessors for Mesos' JSON. An absent or null field is returned as undefined, and a field of
 * the wrong type throws a {@link FieldError} that names it. The accessors check only the fields
 * that are read, which keeps large responses cheap and lets a caller skip a single invalid object.
 */

/** A parsed JSON object whose fields have not been validated. */
export type JsonObject = Readonly<Record<string, unknown>>

/** The keys that lead to a nested field, outermost first. */
export type JsonFieldPath = readonly string[]

/** Thrown when a field in Mesos' JSON has a value that its protobuf definition does not allow. */
export class FieldError extends Error {
  override readonly name = 'FieldError'
  /** The dotted path of the invalid JSON field, e.g. `discovery.ports`. */
  readonly field: string

  constructor(field: string, expected: string) {
    super(`${field} is not ${expected}`)
    this.field = field
  }
}

function isObject(value: unknown): value is JsonObject {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** Narrows a value to an object. @throws FieldError for any other value, including an array */
export function toJsonObject(value: unknown, field: string): JsonObject {
  if (isObject(value)) return value
  throw new FieldError(field, 'an object')
}

/**
 * Returns the value at `path`, or undefined if any key on the path is absent.
 *
 * @throws FieldError
 */
export function getValueAt(root: JsonObject, path: JsonFieldPath): unknown {
  let value: unknown = root
  for (let depth = 0; depth < path.length; depth++) {
    if (!isObject(value)) throw new FieldError(path.slice(0, depth).join('.'), 'an object')
    value = value[path[depth] as string] ?? undefined
    if (value === undefined) return undefined
  }
  return value
}

/** Returns the object at `path`, or undefined if it is absent. @throws FieldError */
export function getObjectAt(root: JsonObject, path: JsonFieldPath): JsonObject | undefined {
  const value = getValueAt(root, path)
  return value === undefined ? undefined : toJsonObject(value, path.join('.'))
}

/**
 * Returns the array at `path`. Mesos omits empty arrays, so absent means empty.
 *
 * @throws FieldError
 */
export function getArrayAt(root: JsonObject, path: JsonFieldPath): readonly unknown[] {
  const value = getValueAt(root, path) ?? []
  if (Array.isArray(value)) return value
  throw new FieldError(path.join('.'), 'a list')
}

/** Returns the array of objects at `path`, which is empty if absent. @throws FieldError */
export function getObjectsAt(root: JsonObject, path: JsonFieldPath): readonly JsonObject[] {
  return getArrayAt(root, path).map((item, index) =>
    toJsonObject(item, `${path.join('.')}[${index}]`),
  )
}

/** Returns the string at `path`, or undefined if it is absent. @throws FieldError */
export function getStringAt(root: JsonObject, path: JsonFieldPath): string | undefined {
  const value = getValueAt(root, path)
  if (value === undefined || typeof value === 'string') return value
  throw new FieldError(path.join('.'), 'a string')
}

/** Returns the string at `path`. @throws FieldError if it is absent or has another type */
export function requireString(root: JsonObject, path: JsonFieldPath): string {
  const text = getStringAt(root, path)
  if (text !== undefined) return text
  throw new FieldError(path.join('.'), 'set')
}

/** Returns the number at `path`, or undefined if it is absent. @throws FieldError */
export function getNumberAt(root: JsonObject, path: JsonFieldPath): number | undefined {
  const value = getValueAt(root, path)
  if (value === undefined || typeof value === 'number') return value
  throw new FieldError(path.join('.'), 'a number')
}

/** Returns the boolean at `path`, or undefined if it is absent. @throws FieldError */
export function getBooleanAt(root: JsonObject, path: JsonFieldPath): boolean | undefined {
  const value = getValueAt(root, path)
  if (value === undefined || typeof value === 'boolean') return value
  throw new FieldError(path.join('.'), 'a boolean')
}
