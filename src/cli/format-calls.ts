/** Formats the callers and the dependencies of a service for `navstar services show`. */
import type { CallTraffic, ServiceReport } from '../model/cluster-view.ts'
import { formatNumber, formatSection, formatTable } from './format.ts'

const HEADINGS = ['calls', 'att/s', 'fail/s', 'total']

export function formatCalls({ callers, dependencies }: ServiceReport): string[] {
  const inbound = callers.map(({ name, kind, task = '-', host, ...traffic }) => {
    return [name, kind, host, ...formatCells(traffic), task]
  })
  const outbound = dependencies.map(({ service, health = 'removed', ...traffic }) => {
    return [service, health, ...formatCells(traffic)]
  })
  return [
    ...formatSection(
      'Callers',
      formatTable(['caller', 'kind', 'host', ...HEADINGS, 'task'], inbound),
    ),
    ...formatSection('Dependencies', formatTable(['service', 'health', ...HEADINGS], outbound)),
  ]
}

function formatCells(traffic: CallTraffic): string[] {
  const { isFailing, attemptsPerSecond, failuresPerSecond, attempts } = traffic
  const activity = attemptsPerSecond > 0 ? 'ok' : 'idle'
  const state = isFailing ? 'failing' : activity
  return [state, ...[attemptsPerSecond, failuresPerSecond, attempts].map(formatNumber)]
}
