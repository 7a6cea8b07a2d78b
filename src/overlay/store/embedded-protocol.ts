/**
 * The requests that peers send by RPC to the node that holds the embedded store. A client first obtains a
 * fencing token, and obtains a new one after any failure. That voids its delayed requests.
 *
 * **Source:** `docs/design/gossip.md`, The embedded store
 */
import * as v from 'valibot'
import { countSchema } from '../../base/schema.ts'
import type { StoreRequest } from '../subnets/schema.ts'

/** A request to the embedded store. `list` returns the children whose names sort after `after`. */
export type EmbeddedRequest =
  | StoreRequest
  | { readonly kind: 'list'; readonly path: string; readonly after: string }
  | { readonly kind: 'watch'; readonly path: string }

const path = v.pipe(v.string(), v.maxLength(200), v.regex(/^([\w.-]+(\/[\w.-]+){0,7})?$/))
const childPath = v.pipe(path, v.nonEmpty())
const value = v.pipe(v.string(), v.maxLength(900_000))
const version = countSchema

const requestSchema: v.GenericSchema<unknown, EmbeddedRequest> = v.variant('kind', [
  v.object({ kind: v.literal('read'), path }),
  v.object({ kind: v.literal('list'), path, after: v.string() }),
  v.object({ kind: v.literal('watch'), path }),
  v.object({ kind: v.literal('create'), path: childPath, value }),
  v.object({ kind: v.literal('replace'), path: childPath, value, version }),
  v.object({ kind: v.literal('remove'), path: childPath, version }),
])

/** The request `store-open`. `epoch` is from the holder's gossip record, and the result is a token. */
export const openSchema = v.object({ epoch: v.string() })

/** The request `store`. */
export const envelopeSchema = v.object({ token: v.string(), request: requestSchema })

/** The response to any request. Each kind of request sets only the fields that apply to it. */
export interface EmbeddedResponse {
  /** The result of `read`. */
  readonly stored?: { readonly value: string; readonly version: number } | undefined
  /** The new version after `create` or `replace`, or the last one after `remove`. Absent on a conflict. */
  readonly version?: number | undefined
  /** One page of the result of `list`, as name, value and version. */
  readonly children?: readonly (readonly [string, string, number])[] | undefined
  readonly hasMore?: boolean | undefined
  /** The reason why the holder could not execute the request. */
  readonly failure?: string | undefined
}

export const responseSchema: v.GenericSchema<unknown, EmbeddedResponse> = v.object({
  stored: v.optional(v.object({ value, version })),
  version: v.optional(version),
  children: v.optional(v.array(v.tuple([v.string(), value, version]))),
  hasMore: v.optional(v.boolean()),
  failure: v.optional(v.pipe(v.string(), v.maxLength(1000))),
})
