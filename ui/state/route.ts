/** Hash-based routing. The URL holds the view state, for example `#/services?q=web&sort=name`. */
import { type Signal, signal } from '@preact/signals'

type Query = Readonly<Record<string, string | number>>

interface Route {
  /** The page name, such as `services`. It is empty for the overview. */
  readonly page: string
  readonly query: Readonly<Record<string, string>>
}

/** The current route, updated whenever the URL's hash changes. */
export const currentRoute: Signal<Route> = signal(readRoute())

addEventListener('hashchange', () => {
  currentRoute.value = readRoute()
  scrollTo(0, 0)
})

function readRoute(): Route {
  const [, page = '', query] = /^#\/([^?]*)(.*)/.exec(location.hash) ?? []
  return { page, query: Object.fromEntries(new URLSearchParams(query)) }
}

/** Appends the non-empty parameters to `path` as a query string. */
export function withQuery(path: string, query: Query): string {
  const pairs = Object.entries(query).map(([name, value]) => [name, String(value)])
  const text = new URLSearchParams(pairs.filter(([, value]) => value !== '')).toString()
  return text === '' ? path : `${path}?${text.replaceAll('%3A', ':')}`
}

/** Returns the `href` of a page. */
export function buildPageHref(page: string, query: Query = {}): string {
  return withQuery(`#/${page}`, query)
}

/** Returns a query parameter of the current route, or an empty string if it is absent. */
export function getRouteParameter(name: string): string {
  return currentRoute.value.query[name] ?? ''
}

/** Updates query parameters without adding an entry to the browser's history. */
export function setRouteParameters(changes: Query): void {
  const { page, query } = currentRoute.value
  history.replaceState(null, '', buildPageHref(page, { ...query, ...changes }))
  currentRoute.value = readRoute()
}
