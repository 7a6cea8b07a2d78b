/**
 * The three requests that we make of Docker. Paths name no version: new daemons refuse old ones, and the fields
 * that we read are the same in all.
 *
 * **Source:** Docker Engine API 1.41 (SystemEvents, ContainerList, ContainerInspect)
 */
import type { IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import { http } from '../base/http.ts'

/** Labels by key. */
export type Labels = Readonly<Record<string, string>>

/** What `docker inspect` shows. */
export interface Container {
  readonly Id: string
  /** E.g. `/web-1`. */
  readonly Name: string
  readonly State: { readonly Status: string; readonly Health?: { readonly Status: string } | null }
  readonly Config: {
    readonly Labels: Labels | null
    readonly Env?: readonly string[] | null
    /** E.g. `SIGQUIT`, `QUIT` or `3`. */
    readonly StopSignal?: string
  }
  readonly HostConfig: { readonly NetworkMode: string }
  readonly NetworkSettings: {
    /** By port of the container, e.g. `80/tcp`; null: exposed, but not published. */
    readonly Ports: Readonly<Record<string, readonly Binding[] | null>> | null
  }
}

/** Where a port is published. */
export interface Binding {
  readonly HostIp: string
  readonly HostPort: string
}

/** What happened to a container. Its attributes are its labels, and the `signal` of a `kill`. */
export interface ContainerEvent {
  readonly Action: string
  readonly Actor: { readonly ID: string; readonly Attributes: Labels }
}

/** Docker's socket, and what ends all requests. */
export interface Connection {
  readonly socketPath: string
  readonly signal: AbortSignal
}

const TIMEOUT_MS = 10_000
const FILTERS = JSON.stringify({
  type: ['container'],
  event: ['start', 'kill', 'die', 'pause', 'unpause', 'rename', 'health_status'],
})

/** Subscribes to events. They wait in the socket until they are read. */
export async function subscribe(
  docker: Connection,
  sinceWallMs: number,
): Promise<AsyncIterable<ContainerEvent>> {
  // Docker answers before it subscribes: `since` closes that gap.
  const query = new URLSearchParams({ filters: FILTERS, since: (sinceWallMs / 1000).toFixed(3) })
  const response = await accepted(await get(docker, `/events?${query}`))
  response.setTimeout(0)
  return eventsOf(response)
}

/** The containers that run. */
export async function listContainers(
  docker: Connection,
): Promise<readonly { readonly Id: string; readonly Labels: Labels | null }[]> {
  return JSON.parse(await text(await accepted(await get(docker, '/containers/json'))))
}

/** A container; undefined: it was removed. */
export async function inspect(docker: Connection, id: string): Promise<Container | undefined> {
  const response = await get(docker, `/containers/${id}/json`)
  if (response.statusCode !== 404) return JSON.parse(await text(await accepted(response)))
  response.resume()
  return undefined
}

async function* eventsOf(response: IncomingMessage): AsyncGenerator<ContainerEvent> {
  let rest = ''
  for await (const chunk of response.setEncoding('utf8')) {
    const lines = `${rest}${chunk}`.split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) yield JSON.parse(line)
  }
}

function get(docker: Connection, path: string): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    const request = http.get({ ...docker, path, agent: false, timeout: TIMEOUT_MS }, resolve)
    request.on('error', reject)
    request.on('timeout', () => request.destroy(new Error(`no answer within ${TIMEOUT_MS} ms`)))
  })
}

async function accepted(response: IncomingMessage): Promise<IncomingMessage> {
  if (response.statusCode === 200) return response
  throw new Error(`HTTP ${response.statusCode}: ${(await text(response)).trim().slice(0, 200)}`)
}
