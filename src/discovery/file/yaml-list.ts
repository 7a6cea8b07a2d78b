/**
 * Splits a YAML file that consists of one list into its items, so that a reader parses only the
 * items that have changed. The `yaml` library takes a quarter of a millisecond per line.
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
export async function parseYamlItem(text: string): Promise<unknown> {
  const { document, syntaxErrors } = await parseYaml(text, '')
  try {
    const items: unknown = syntaxErrors.length === 0 && document.toJS()
    return Array.isArray(items) && items.length === 1 ? items[0] : undefined
  } catch {
    return undefined // An alias refers to an anchor in another item.
  }
}
