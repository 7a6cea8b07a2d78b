/**
 * Splits a YAML file that consists of one list into its items, so that a reader parses only the
 * items that have changed. It also parses items in the common notations itself, because the `yaml`
 * library takes a quarter of a millisecond per line.
 *
 * These functions never report an error. They return undefined for any text whose meaning could
 * differ from the library's, and the caller then passes the whole file to `parseYaml`.
 */
import { parseYaml } from '../../base/yaml.ts'

/**
 * Returns the text of each item of the list under `key`, which must be the file's only key. The list
 * must be in block style, or the file must be JSON.
 */
export function splitYamlList(text: string, key: string): readonly string[] | undefined {
  if (text.startsWith('{')) return splitJsonList(text, key)
  const start = text.search(/^ *- /m)
  const heading = text.slice(0, Math.max(0, start)).split(/\r?\n/).filter(hasContent)
  const lines = heading.map((line) => line.replace(/ +(?:#.*)?$/, '')).join('\n')
  if (lines !== `${key}:` && lines !== `---\n${key}:`) return undefined
  const indent = text.indexOf('-', start) - start
  // A line that is not indented beyond the dashes must start an item, or be blank or a comment.
  const outsideOfItems = new RegExp(`^(?! {${indent}}[- ]| *(?:#|$))|^---`, 'm')
  const list = text.slice(start)
  if (outsideOfItems.test(list) || /\r(?!\n)|[\u2028\u2029]/.test(text)) return undefined
  const prefix = `${' '.repeat(indent)}- `
  return list
    .slice(prefix.length)
    .split(`\n${prefix}`)
    .map((item) => prefix + item)
    .map((item, index, all) => (index < all.length - 1 ? `${item}\n` : item))
}

function hasContent(line: string): boolean {
  return !/^ *(?:#.*)?$/.test(line)
}

function splitJsonList(text: string, key: string): readonly string[] | undefined {
  try {
    const { [key]: list, ...rest } = JSON.parse(text)
    if (!Array.isArray(list) || Object.keys(rest).length > 0 || /\t|\r(?!\n)/.test(text))
      return undefined
    // JSON accepts duplicate keys and YAML does not, so every key in the text must be in the result.
    const keyCount = list.reduce((sum, item) => sum + Object.keys(item).length, 1)
    if (text.match(/"\s*:/g)?.length !== keyCount) return undefined
    return list.map((item) => `- ${JSON.stringify(item)}`)
  } catch {
    return undefined
  }
}

/** Parses one result of {@link splitYamlList}. Returns undefined unless it is valid on its own. */
export async function parseYamlListItem(text: string): Promise<unknown> {
  const simple = parseSimpleYamlListItem(text)
  if (simple !== undefined) return simple
  const { document, syntaxErrors } = await parseYaml(text, '')
  try {
    const items: unknown = syntaxErrors.length === 0 && document.toJS()
    return Array.isArray(items) && items.length === 1 ? items[0] : undefined
  } catch {
    return undefined // An alias refers to an anchor in another item.
  }
}

const PLAIN = String.raw`[a-zA-Z\d](?:[\w.:/-]*[\w./-])?(?: /[\w./-]*)?`
const SCALAR = String.raw`${PLAIN}|'[ -&(-~]*'|"[ !#-[\]-~]*"`
const VALUE = String.raw`${SCALAR}|\[ *(?:(?:${SCALAR})(?:, *(?:${SCALAR}))* *)?\]`
const KEY = '[a-z][a-z-]{0,63}'
const LINE_END = '(?: +#[ -~]*| *)$'
const SCALARS = new RegExp(SCALAR, 'g')
const FLOW_LINE = new RegExp(String.raw`^ *\{(.*)\}${LINE_END}`)
const FLOW_FIELD = new RegExp(` *(?:(${KEY}): +|"(${KEY})": *)(${VALUE}) *(?:,|$)`, 'gy')
const FIELD_LINE = new RegExp(`^( *)(${KEY}):(?: +(${VALUE}))?${LINE_END}`)
const ELEMENT_LINE = new RegExp(`^( *)- +(${SCALAR})${LINE_END}`)
/** Longer lines are left to the library, because they could overflow the stack of a regular expression. */
const MAX_LINE_LENGTH = 65_536

/** A key, and the text of its scalar or of each scalar in its list. */
type Field = readonly [key: string, value: string | string[]]

/**
 * Parses a list item that is a mapping of scalars and lists of scalars, either in block style or on
 * one line in flow style. Returns undefined for any other text.
 */
export function parseSimpleYamlListItem(text: string): Record<string, unknown> | undefined {
  const lines = text.replace('-', ' ').split(/\r?\n/).filter(hasContent)
  if (lines.some(({ length }) => length > MAX_LINE_LENGTH)) return undefined
  const flow = lines.length === 1 ? FLOW_LINE.exec(lines[0] ?? '')?.[1] : undefined
  const fields = flow === undefined ? readBlockFields(lines) : readFlowFields(flow)
  if (!fields?.length) return undefined
  const mapping: Record<string, unknown> = {}
  for (const [key, source] of fields) {
    const value = typeof source === 'string' ? toScalar(source) : source.map(toScalar)
    const isAmbiguous = Array.isArray(value) ? value.includes(undefined) : value === undefined
    if (isAmbiguous || key in mapping || toScalar(key) === undefined) return undefined
    mapping[key] = value
  }
  return mapping
}

function readFlowFields(text: string): readonly Field[] | undefined {
  const matches = [...text.matchAll(FLOW_FIELD)]
  if (matches.reduce((sum, [all]) => sum + all.length, 0) !== text.length) return undefined
  return matches.map(([, plain, quoted, value = '']) => [plain ?? quoted ?? '', splitValue(value)])
}

function readBlockFields(lines: readonly string[]): readonly Field[] | undefined {
  const fields: Field[] = []
  const keyIndent = lines[0]?.search(/\S/) ?? 0
  for (let at = 0; at < lines.length; ) {
    const [, indent, key = '', value] = FIELD_LINE.exec(lines[at++] ?? '') ?? []
    if (indent?.length !== keyIndent) return undefined
    const elements = value === undefined ? readBlockElements(lines, at, keyIndent) : []
    if (value === undefined && elements.length === 0) return undefined
    at += elements.length
    fields.push([key, value === undefined ? elements : splitValue(value)])
  }
  return fields
}

/** Returns the scalars of the block list that starts at line `start`, if there is one. */
function readBlockElements(lines: readonly string[], start: number, minIndent: number): string[] {
  const listIndent = Math.max(minIndent, lines[start]?.search(/\S/) ?? 0)
  const elements: string[] = []
  for (;;) {
    const [, indent, element = ''] = ELEMENT_LINE.exec(lines[start + elements.length] ?? '') ?? []
    if (indent?.length !== listIndent) return elements
    elements.push(element)
  }
}

function splitValue(text: string): string | string[] {
  return text.startsWith('[') ? (text.match(SCALARS) ?? []) : text
}

/** Returns undefined for a scalar that could have another type than string or integer. */
function toScalar(text: string): string | number | undefined {
  if (text.startsWith("'") || text.startsWith('"')) return text.slice(1, -1)
  if (text.includes(':')) return text
  if (/^[1-9]\d{0,8}$/.test(text)) return Number(text)
  return /^(?:\d|(?:null|true|false)$)/i.test(text) ? undefined : text
}
