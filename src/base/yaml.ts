/**
 * Parses YAML files, and reports errors with line numbers but without quoting the file's content.
 */
import type { Document, ErrorCode, YAMLError } from 'yaml'

/** A parsed YAML file. */
export interface YamlFile {
  readonly document: Document
  /** The syntax errors and warnings, each prefixed with file and line. */
  readonly syntaxErrors: readonly string[]
  /** Returns the location of a YAML node, e.g. `/etc/navstar/config.yaml:3`. Defaults to line 1. */
  locationOf(node?: unknown): string
}

/**
 * The YAML parser errors whose message is safe to show. The messages of other errors can quote the
 * file, and thus leak a secret.
 */
const SAFE_ERROR_CODES: readonly ErrorCode[] = [
  'BAD_INDENT',
  'BLOCK_AS_IMPLICIT_KEY',
  'DUPLICATE_KEY',
  'MISSING_CHAR',
  'MULTILINE_IMPLICIT_KEY',
  'TAB_AS_INDENT',
]

function formatError({ code, message }: YAMLError): string {
  if (SAFE_ERROR_CODES.includes(code)) return message
  return `invalid YAML (${code}); put values with special characters in single quotes`
}

/**
 * Parses YAML or JSON. Syntax errors are returned in the result, not thrown.
 *
 * @param options.merge resolves the key `<<` of YAML 1.1
 */
export async function parseYaml(
  text: string,
  path: string,
  options: { readonly merge?: boolean } = {},
): Promise<YamlFile> {
  // The `yaml` library is imported only when there is a file to parse, which saves memory.
  const { isNode, LineCounter, parseDocument } = await import('yaml')
  const lines = new LineCounter()
  const document = parseDocument(text, {
    ...options,
    lineCounter: lines,
    prettyErrors: false,
    logLevel: 'error',
  })
  const locate = (offset = 0): string => `${path}:${lines.linePos(offset).line}`
  const faults = [...document.errors, ...document.warnings]
  return {
    document,
    syntaxErrors: faults.map((fault) => `${locate(fault.pos[0])}: ${formatError(fault)}`),
    locationOf: (node) => locate(isNode(node) ? node.range?.[0] : undefined),
  }
}
