/**
 * The Docker containers of this host that have VIP labels, as tasks. All are read once per connection; after that
 * an event says which one to read again.
 */
import { existsSync } from 'node:fs'
import { type Clock, untilTrue } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import type { Log } from '../base/log.ts'
import type { Scope } from '../base/scope.ts'
import { TaskSource } from '../base/task-source.ts'
import type { HostTask } from '../model/task.ts'
import { type Connection, type ContainerEvent, inspect, listContainers, subscribe } from './api.ts'
import { hasVips, isStopSignal, taskOf } from './container.ts'

interface Surroundings {
  /** What the previous daemon knew; used when Docker is down at the start. */
  readonly lastTasks?: readonly HostTask[] | undefined
  readonly clock: Clock
  readonly log: Log
  readonly scope: Scope
}

const RECONNECT_MS = 2000

/** Starts to follow Docker; ends with the scope. @param socketPath undefined: turned off */
export function startDocker(
  socketPath: string | undefined,
  { lastTasks = [], clock, log, scope }: Surroundings,
): TaskSource {
  const source = new TaskSource(clock, log.child('docker'))
  if (socketPath === undefined) return source.turnOff()
  scope.run(async (signal) => {
    for (;;) {
      const ended = new AbortController()
      const end = () => ended.abort()
      signal.addEventListener('abort', end)
      const cause = await follow({ socketPath, signal: ended.signal }, source, clock).catch(
        (error: NodeJS.ErrnoException) => error,
      )
      signal.removeEventListener('abort', end)
      end()
      signal.throwIfAborted()
      // Containers may outlive their daemon (live-restore), so their tasks stay.
      if (!source.tasks.snapshot.isComplete) source.replace(lastTasks)
      const isDown = cause.code === 'ENOENT' || cause.code === 'ECONNREFUSED'
      if (isDown && source.tasks.snapshot.rows.size === 0) source.succeed('absent')
      else
        source.fail(
          new NavstarError('DOCKER_UNREACHABLE', { attempt: `read ${socketPath}`, cause }),
        )
      const mayBeUp = () => cause.code !== 'ENOENT' || existsSync(socketPath)
      await untilTrue(mayBeUp, { clock, periodMs: RECONNECT_MS, signal })
    }
  })
  return source
}

/** Keeps the tasks current as long as the connection lasts. */
async function follow(docker: Connection, source: TaskSource, clock: Clock): Promise<never> {
  const tasks = new Map<string, HostTask>()
  const read = async (id: string, event?: ContainerEvent) => {
    const container = event?.Action === 'die' ? undefined : await inspect(docker, id)
    const isStopping =
      tasks.get(id)?.phase === 'killing' ||
      (event?.Action === 'kill' &&
        !!container &&
        isStopSignal(container, event.Actor.Attributes['signal']))
    const task = container && taskOf(container, isStopping)
    if (task === undefined) tasks.delete(id)
    else tasks.set(id, task)
  }
  const events = await subscribe(docker, clock.wallMs())
  for (const { Id, Labels } of await listContainers(docker)) if (hasVips(Labels)) await read(Id)
  source.replace([...tasks.values()])
  source.succeed('current')
  for await (const event of events) {
    if (!hasVips(event.Actor.Attributes)) continue
    await read(event.Actor.ID, event)
    source.replace([...tasks.values()])
  }
  throw new Error('Docker ended the stream of events')
}
