/**
 * The API's route table and its lookup. A route is a plain function of the query and the body, so
 * the same table serves HTTP requests, event streams and requests relayed from peers.
 */
import type { IncomingHttpHeaders } from 'node:http'

/**
 * Handles requests for one API path. `body` is the parsed JSON of a POST, and otherwise undefined.
 * The result is sent as JSON unless it is a {@link RawResponse}.
 *
 * A handler must never modify an object after returning it. Server-sent events detect changes by
 * object identity, and would miss the modification.
 *
 * `STATUS_BY_CODE` in `server.ts` maps thrown errors to HTTP statuses; the default is 500.
 */
type RouteHandler = (
  query: URLSearchParams,
  body: unknown,
  headers?: IncomingHttpHeaders,
) => unknown

/**
 * Route handlers by path. The key `/v1/vips` serves GET and HEAD, and `POST /v1/drain` serves POST.
 * For `/v1/hosts/{name}`, the last path segment is passed as the query parameter `name`.
 */
export type ApiRoutes = Readonly<Record<string, RouteHandler>>

/** A response that is sent verbatim instead of being encoded as JSON. */
export class RawResponse {
  readonly body: string | Uint8Array
  readonly headers: Readonly<Record<string, string>>
  readonly status: number

  constructor(body: RawResponse['body'], headers: RawResponse['headers'], status = 200) {
    this.body = body
    this.headers = headers
    this.status = status
  }
}

/** The parsed URL of a request, and the handlers that are registered for its path. */
interface RouteMatch {
  readonly pathname: string
  readonly query: URLSearchParams
  readonly get: RouteHandler | undefined
  readonly post: RouteHandler | undefined
}

/** Looks up the handlers for a request target such as `/v1/vips?name=web`. */
export function findApiRoute(routes: ApiRoutes, path: string): RouteMatch {
  const url = path.startsWith('/') ? URL.parse(`http://localhost${path}`) : undefined
  const { pathname = '', searchParams: query = new URLSearchParams() } = url ?? {}
  const nameAt = pathname.lastIndexOf('/') + 1
  const named = routes[`${pathname.slice(0, nameAt)}{name}`]
  if (named !== undefined) query.set('name', pathname.slice(nameAt))
  return { pathname, query, get: named ?? routes[pathname], post: routes[`POST ${pathname}`] }
}
