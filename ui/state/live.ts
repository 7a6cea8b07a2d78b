/** The one event stream of a tab. It carries the resources that are on screen, and is closed while the tab is hidden. */
import { type Signal, signal } from '@preact/signals'
import { useLayoutEffect, useState } from 'preact/hooks'
import { type Answer, API } from './api.ts'

/** Whether what is shown is current. */
export const connection: Signal<'connecting' | 'live' | 'lost'> = signal('connecting')
/** The daemon's clock at its last sign of life. */
export const nowMs: Signal<number> = signal(Date.now())

/** The daemon sends a sign of life every 5 s. */
const SILENCE_MS = 12_000
const RETRY_MS = 1_000
/** Changes of what is on screen within this time share one new stream. */
const GATHER_MS = 40

/** The path that each reader follows. */
const readers = new Map<(answer: Answer<never>) => void, string>()
let stream: EventSource | undefined
let reopening: number | undefined
let silence: number | undefined

document.addEventListener('visibilitychange', reopen)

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
    reopen()
  }, delayMs)
}

function reopen(): void {
  stream?.close()
  clearTimeout(silence)
  if (document.hidden) return
  const paths = [...new Set(readers.values())].map((path) => ['path', path])
  stream = new EventSource(`.${API}events?${new URLSearchParams(paths)}`)
  expectLife()
  stream.addEventListener('error', lose)
  stream.addEventListener('alive', ({ data }) => {
    expectLife()
    connection.value = 'live'
    nowMs.value = JSON.parse(data).nowMs
  })
  stream.addEventListener('message', ({ data }) => {
    const answer = JSON.parse(data)
    for (const [reader, path] of readers) if (path === answer.path) reader(answer)
  })
}

function expectLife(): void {
  clearTimeout(silence)
  silence = window.setTimeout(lose, SILENCE_MS)
}

function lose(): void {
  connection.value = 'lost'
  reopenIn(RETRY_MS)
}
