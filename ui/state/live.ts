/**
 * The one event stream of a tab. It carries the resources that are on screen, and is closed while the tab is hidden.
 * It is read with `fetch`, because `EventSource` cannot send a token.
 */
import { type Signal, signal } from '@preact/signals'
import { useLayoutEffect, useState } from 'preact/hooks'
import { type Answer, API, request, token } from './api.ts'

/** `locked`: the daemon wants a token for reads too. */
export const connection: Signal<'connecting' | 'live' | 'lost' | 'locked'> = signal('connecting')
/** The daemon's clock at its last sign of life. */
export const nowMs: Signal<number> = signal(Date.now())

/** The daemon sends a sign of life every 5 s. */
const SILENCE_MS = 12_000
const RETRY_MS = 1_000
/** Changes of what is on screen within this time share one new stream. */
const GATHER_MS = 40

/** The path that each reader follows. */
const readers = new Map<(answer: Answer<never>) => void, string>()
let stream = new AbortController()
let reopening: number | undefined
let silence: number | undefined

document.addEventListener('visibilitychange', () => void reopen())
token.subscribe(() => reopenIn(GATHER_MS))

/** Follows a resource, e.g. `cluster/nodes`. When the path changes, the last answer stays until the next comes. */
export function useLive<T>(path: string): Answer<T> {
  const [answer, setAnswer] = useState<Answer<T>>({})
  useLayoutEffect(() => {
    readers.set(setAnswer, API + path)
    reopenIn(GATHER_MS)
    return () => {
      readers.delete(setAnswer)
      reopenIn(GATHER_MS)
    }
  }, [path])
  return answer
}

function reopenIn(delayMs: number): void {
  if (reopening !== undefined) return
  reopening = window.setTimeout(() => {
    reopening = undefined
    void reopen()
  }, delayMs)
}

async function reopen(): Promise<void> {
  stream.abort()
  clearTimeout(silence)
  if (document.hidden) return
  stream = new AbortController()
  const { signal } = stream
  const paths = [...new Set(readers.values())].map((path) => ['path', path])
  expectLife()
  try {
    const response = await request(`events?${new URLSearchParams(paths)}`, { signal })
    if (response.status === 401) {
      clearTimeout(silence)
      connection.value = 'locked'
      return
    }
    if (response.ok && response.body) await readEvents(response.body)
  } catch {
    // A stream that breaks is handled like one that ends.
  }
  if (!signal.aborted) lose()
}

function expectLife(): void {
  clearTimeout(silence)
  silence = window.setTimeout(lose, SILENCE_MS)
}

function lose(): void {
  connection.value = 'lost'
  reopenIn(RETRY_MS)
}

async function readEvents(body: ReadableStream<BufferSource>): Promise<void> {
  const chunks = body.pipeThrough(new TextDecoderStream()).getReader()
  let rest = ''
  for (let chunk = await chunks.read(); !chunk.done; chunk = await chunks.read()) {
    expectLife()
    const lines = (rest + chunk.value).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) {
      if (line.startsWith('data:')) deliver(JSON.parse(line.slice('data:'.length)))
    }
  }
}

function deliver(event: Answer<never> & { path?: string; nowMs?: number }): void {
  connection.value = 'live'
  if (event.nowMs !== undefined) nowMs.value = event.nowMs
  for (const [reader, path] of readers) if (path === event.path) reader(event)
}
