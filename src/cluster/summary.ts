/** What a node tells all others about itself. It has no traffic in it, so it changes only with trouble. */
import type { NodeProblem } from '../model/cluster-view.ts'
import { type OwnRecord, RECORD_KINDS } from '../model/record.ts'
import { fieldsIn, itemsIn, numberIn, textIn } from './json.ts'

/** Stands for the whole host among drains. */
export const WHOLE_HOST = 'host'

/** The value of the record of kind `summary`, as JSON. */
export interface Summary {
  readonly hostname?: string | undefined
  readonly zone?: string | undefined
  readonly version?: string | undefined
  readonly plane?: string | undefined
  readonly problems: readonly NodeProblem[]
  /** Services to which at least so many percent of this node's connections fail. */
  readonly failing: readonly {
    readonly service: string
    readonly percent: number
    readonly sinceMs: number
  }[]
  /** A target is a backend, or {@link WHOLE_HOST}. */
  readonly drains: readonly { readonly target: string; readonly sinceMs: number }[]
}

/** The most problems, and the most failing services, in a summary. */
export const MAX_TOLD = 12

/** The record of a summary. */
export function encodeSummary(summary: Summary): OwnRecord {
  const value = new TextEncoder().encode(JSON.stringify(summary))
  return { kind: RECORD_KINDS.summary, schema: 1, key: '', value }
}

/** Reads a summary; one that is none says so as its problem. */
export function decodeSummary({ value }: OwnRecord, nowMs: number): Summary {
  let json: unknown
  try {
    json = JSON.parse(new TextDecoder().decode(value))
  } catch {
    json = { problems: [{ part: 'summary', message: 'what it tells of itself cannot be read' }] }
  }
  const { hostname, zone, version, plane, problems, failing, drains } = fieldsIn(json)
  const rowsIn = (list: unknown, most = MAX_TOLD) => itemsIn(list).slice(0, most).map(fieldsIn)
  const timeIn = (time: unknown) => Math.min(numberIn(time) ?? nowMs, nowMs)
  return {
    hostname: textIn(hostname),
    zone: textIn(zone),
    version: textIn(version),
    plane: textIn(plane),
    problems: rowsIn(problems).map(({ part, message, sinceMs }) => {
      return { part: textIn(part) ?? '', message: textIn(message) ?? '', sinceMs: timeIn(sinceMs) }
    }),
    failing: rowsIn(failing).map(({ service, percent, sinceMs }) => ({
      service: textIn(service) ?? '',
      percent: numberIn(percent) ?? 0,
      sinceMs: timeIn(sinceMs),
    })),
    drains: rowsIn(drains, 10_000).map(({ target, sinceMs }) => {
      return { target: textIn(target) ?? '', sinceMs: timeIn(sinceMs) }
    }),
  }
}
