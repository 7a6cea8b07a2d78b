/**
 * HTTP requests to the daemon that served the page. URLs are relative, so a reverse proxy can serve
 * the UI under any path.
 */
import { effect, type Signal, signal } from '@preact/signals'
import { useEffect, useState } from 'preact/hooks'
import type { UserFacingError } from '../../src/base/errors.ts'

/** The result of an API request. Both fields are absent while the request is pending. */
export interface ApiResult<T> {
  readonly value?: T
  readonly error?: UserFacingError
}

/** The prefix of all API paths. Callers pass paths without it. */
export const API_PREFIX = '/v1/navstar/'

/**
 * The bearer token that authorizes changes through the daemon's API. It is kept in session storage,
 * and is empty until the user provides it.
 */
export const adminToken: Signal<string> = signal(sessionStorage.getItem('token') ?? '')

effect(() => sessionStorage.setItem('token', adminToken.value))
consumeUrlToken()
addEventListener('hashchange', consumeUrlToken)

/**
 * Reads the admin token from the page's URL and then removes it from the URL, because URLs get
 * bookmarked and shared.
 */
function consumeUrlToken(): void {
  const given = new URLSearchParams(location.hash).get('#token')
  if (given === null) return
  adminToken.value = given
  history.replaceState(null, '', '#/')
}

const TIMEOUT_MS = 15_000
const UNREACHABLE: UserFacingError = {
  code: 'ADMIN_UNREACHABLE',
  message: 'The daemon does not answer',
  hint: 'Check that it runs, and your SSH tunnel if you use one.',
}

/** Sends a GET request, or a POST if `body` is given. Failures are returned as `error`. */
export async function sendApiRequest<T>(path: string, body?: object): Promise<ApiResult<T>> {
  try {
    const headers = {
      'content-type': 'application/json',
      ...(adminToken.value && { authorization: `Bearer ${adminToken.value}` }),
    }
    const post = body && { method: 'POST', headers, body: JSON.stringify(body) }
    const response = await fetch(`.${API_PREFIX}${path}`, {
      ...post,
      signal: AbortSignal.timeout(TIMEOUT_MS),
    })
    const json = await response.json()
    return response.ok ? { value: json } : { error: json }
  } catch {
    return { error: UNREACHABLE }
  }
}

/**
 * A hook that fetches an API resource once, without subscribing to live updates. It fetches the
 * resource again when `path` or `refreshCount` changes.
 */
export function useApiFetch<T>(path: string, refreshCount = 0): ApiResult<T> {
  const key = `${refreshCount} ${path}`
  const [last, setLast] = useState<ApiResult<T> & { readonly key: string }>()
  useEffect(() => {
    let isWanted = true
    void sendApiRequest<T>(path).then((result) => isWanted && setLast({ ...result, key }))
    return () => {
      isWanted = false
    }
  }, [path, key])
  return last?.key === key ? last : {}
}
