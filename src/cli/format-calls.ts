/** Formats the callers and the dependencies of a service for `navstar services show`. */
import type { CallTraffic, ServiceDetailsResponse } from '../model/cluster-view.ts'
import { formatNumber, formatTable, formatTitledSection } from './format.ts'

const HEADINGS = ['calls', 'att/s', 'fail/s', 'total']

export function formatCalls({ callers, dependencies }: ServiceDetailsResponse): string[] {
  const inbound = callers.map(({ name, kind, task = '-', host, ...traffic }) => {
    return [name, kind, host, ...formatCells(traffic), task]
  })
  const outbound = dependencies.map(({ service, health = 'removed', ...traffic }) => {
    return [service, health, ...formatCells(traffic)]
  })
  return [
    ...formatTitledSection(
      'Callers',
      formatTable(['caller', 'kind', 'host', ...HEADINGS, 'task'], inbound),
    ),
    ...formatTitledSection(
      'Dependencies',
      formatTable(['service', 'health', ...HEADINGS], outbound),
    ),
  ]
}

function formatCells(traffic: CallTraffic): string[] {
  const { isFailing, attemptsPerSecond, failuresPerSecond, attempts } = traffic
  const state = isFailing ? 'failing' : attemptsPerSecond > 0 ? 'ok' : 'idle'
  return [state, ...[attemptsPerSecond, failuresPerSecond, attempts].map(formatNumber)]
}
