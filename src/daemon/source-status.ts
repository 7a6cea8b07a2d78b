/** How current the tasks of Docker and of the services file are. */
import { wallText } from '../base/clock.ts'
import type { Problem } from '../base/error.ts'
import type { SourceStatus } from '../base/task-source.ts'
import type { DaemonConfig } from '../config/config.ts'
import type { NodeTasks } from './node-tasks.ts'

/** A source of tasks other than Mesos. */
export interface TaskSourceView {
  readonly source: 'docker' | 'services'
  /** Its socket or file, or `none`. */
  readonly from: string
  readonly state: SourceStatus['state']
  readonly tasks: number
  /** Since when it is stale, e.g. `2026-01-31T12:00:00.000Z`, and why. */
  readonly since?: string
  readonly problem?: Problem
}

/** The sources, and where they are read. */
export interface ConfiguredSources extends Pick<NodeTasks, TaskSourceView['source']> {
  readonly config: Pick<DaemonConfig, TaskSourceView['source']>
}

/** The status of both. */
export function taskSourceViews(node: ConfiguredSources): readonly TaskSourceView[] {
  return (['docker', 'services'] as const).map((source) => {
    const { status, tasks } = node[source]
    return {
      ...{ source, from: node.config[source] ?? 'none', state: status.state },
      tasks: tasks.snapshot.rows.size,
      ...(status.state === 'stale' && {
        since: wallText(status.sinceWallMs),
        problem: status.error,
      }),
    }
  })
}
