import type { Document } from 'yaml'

/** A parsed YAML file. */
export interface YamlFile {
  readonly document: Document
  /** Syntax errors, each with its place. */
  readonly faults: readonly string[]
  /** Where a node of the document is, e.g. `/etc/navstar/config.yaml:3`; else the first line. */
  placeOf(node?: unknown): string
}

/** Parses YAML, which JSON is too. */
export async function parseYaml(text: string, path: string): Promise<YamlFile> {
  // Loaded for those who have a file: it takes some memory.
  const { isNode, LineCounter, parseDocument } = await import('yaml')
  const lines = new LineCounter()
  const document = parseDocument(text, { lineCounter: lines, prettyErrors: false })
  const placeAt = (offset = 0): string => `${path}:${lines.linePos(offset).line}`
  const faults = [...document.errors, ...document.warnings]
  return {
    document,
    faults: faults.map(({ message, pos }) => `${placeAt(pos[0])}: ${message}`),
    placeOf: (node) => placeAt(isNode(node) ? node.range?.[0] : undefined),
  }
}
