/** The state of the page is its address, e.g. `#/services?q=web&sort=name`. */
import { type Signal, signal } from '@preact/signals'

type Query = Readonly<Record<string, string | number>>

interface Route {
  /** E.g. `services`; empty for the overview. */
  readonly page: string
  readonly query: Readonly<Record<string, string>>
}

/** What is shown now. */
export const route: Signal<Route> = signal(readRoute())

addEventListener('hashchange', () => {
  route.value = readRoute()
  scrollTo(0, 0)
})

function readRoute(): Route {
  const [, page = '', query] = /^#\/([^?]*)(.*)/.exec(location.hash) ?? []
  return { page, query: Object.fromEntries(new URLSearchParams(query)) }
}

/** A path with those parameters that are not empty. */
export function withQuery(path: string, query: Query): string {
  const pairs = Object.entries(query).map(([name, value]) => [name, String(value)])
  const text = new URLSearchParams(pairs.filter(([, value]) => value !== '')).toString()
  return text === '' ? path : `${path}?${text.replaceAll('%3A', ':')}`
}

/** The address of a page. */
export function linkTo(page: string, query: Query = {}): string {
  return withQuery(`#/${page}`, query)
}

/** A parameter of the address; empty when absent. */
export function parameter(name: string): string {
  return route.value.query[name] ?? ''
}

/** Changes parameters, without a new entry in the browser's history. */
export function setParameters(changes: Query): void {
  const { page, query } = route.value
  history.replaceState(null, '', linkTo(page, { ...query, ...changes }))
  route.value = readRoute()
}
