import type { OutgoingHttpHeaders, RequestListener } from 'node:http'
import { onTestFinished } from 'vitest'
import { MESOS_DEFAULTS, type MesosOptions } from '../../../src/discovery/config.ts'
import { decodeBody, MesosClient } from '../../../src/discovery/mesos/client.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'

/** The clock that all test clients share. */
export const clock: VirtualClock = new VirtualClock()

/** Calls GET_STATE and returns the response text. */
export type AskState = (signal?: AbortSignal) => Promise<string>

/** Creates a client that is closed after the test. */
export function clientOf(agentUrl: string, options: Partial<MesosOptions> = {}): AskState {
  const client = new MesosClient({ ...MESOS_DEFAULTS, ...options }, clock)
  onTestFinished(() => client.close())
  return async (signal = new AbortController().signal) =>
    decodeBody(await client.call(agentUrl, 'GET_STATE', { signal }), 1_000_000)
}

/** Returns a handler with a fixed response, by default status 200 and a JSON content type. */
export function answer(
  status: number,
  body: string | Buffer = '',
  headers: OutgoingHttpHeaders = {},
): RequestListener {
  const type = status === 200 ? { 'content-type': 'application/json' } : {}
  return (_request, response) =>
    void response.writeHead(status, { ...type, ...headers }).end(status === 204 ? '' : body)
}

/** Returns a handler that redirects to `location`. */
export function redirectTo(location: string, status = 307): RequestListener {
  return answer(status, '', { location })
}
