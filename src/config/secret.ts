/** Options that are secrets or certificates. */
import { readFileSync, statSync } from 'node:fs'
import { whyExposed } from '../base/secret-file.ts'
import { fail, HIDDEN } from './option.ts'

/** A secret is given as it is, or by the path of a file that only its owner can read. */
export function readSecret(text: string): string {
  if (!isPath(text)) return text
  const why = whyExposed(text, statSync(text).mode)
  return why === undefined ? readFileSync(text, 'utf8').trim() : fail(why)
}

/** Shows a path, and hides anything else. */
export function hideSecret(text: string): string {
  return isPath(text) ? text : HIDDEN
}

function isPath(text: string): boolean {
  return text.startsWith('/')
}

/** Reads the file at once, so that a wrong path is reported with all other problems. */
export function readCertificates(path: string): string {
  const text = readFileSync(path, 'utf8')
  const isPem = text.includes('-----BEGIN CERTIFICATE-----')
  return isPem ? text : fail('expected certificates in PEM')
}
