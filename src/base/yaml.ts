import type { Document, ErrorCode, YAMLError } from 'yaml'

/** A parsed YAML file. */
export interface YamlFile {
  readonly document: Document
  /** Syntax errors, each with its place. */
  readonly faults: readonly string[]
  /** Where a node of the document is, e.g. `/etc/navstar/config.yaml:3`; else the first line. */
  placeOf(node?: unknown): string
}

/** The messages of other faults may quote the file, and with it a secret. */
const PLAIN_FAULTS: readonly ErrorCode[] = [
  'BAD_INDENT',
  'BLOCK_AS_IMPLICIT_KEY',
  'DUPLICATE_KEY',
  'MISSING_CHAR',
  'MULTILINE_IMPLICIT_KEY',
  'TAB_AS_INDENT',
]

function faultText({ code, message }: YAMLError): string {
  if (PLAIN_FAULTS.includes(code)) return message
  return `invalid YAML (${code}); put values with special characters in single quotes`
}

/** Parses YAML, which JSON is too. */
export async function parseYaml(text: string, path: string): Promise<YamlFile> {
  // Loaded for those who have a file: it takes some memory.
  const { isNode, LineCounter, parseDocument } = await import('yaml')
  const lines = new LineCounter()
  const document = parseDocument(text, {
    lineCounter: lines,
    prettyErrors: false,
    logLevel: 'error',
  })
  const placeAt = (offset = 0): string => `${path}:${lines.linePos(offset).line}`
  const faults = [...document.errors, ...document.warnings]
  return {
    document,
    faults: faults.map((fault) => `${placeAt(fault.pos[0])}: ${faultText(fault)}`),
    placeOf: (node) => placeAt(isNode(node) ? node.range?.[0] : undefined),
  }
}
