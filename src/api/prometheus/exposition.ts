/**
 * Serves Prometheus scrapes in the text format. prom-client encodes a registry without yielding to
 * the event loop, so a scrape collects all metric families first and then encodes one at a time.
 */
import { setImmediate as yieldToEventLoop } from 'node:timers/promises'
import { type Metric, Registry } from 'prom-client'
import { NavstarError } from '../../base/errors.ts'
import { collectFamilies, type MetricFamily } from '../../base/metrics.ts'
import { type ApiRoutes, RawResponse } from '../route.ts'
import { collectDcosMetrics, DCOS_ALIASES } from './dcos-aliases.ts'

/**
 * Before encoding a metric family with at least this many samples, a scrape yields to the event
 * loop.
 */
const YIELD_THRESHOLD_SAMPLES = 500

/** Serves navstar's metrics at `/metrics`, and the dcos-net aliases under `/v1/metrics`. */
export function metricsRoutes(registry: Registry): ApiRoutes {
  const serveDcosRegistry = async (name: string) => {
    if (!Object.hasOwn(DCOS_ALIASES, name))
      throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find registry ${name}` })
    return encodeScrape(await collectDcosMetrics(registry, name))
  }
  return {
    '/metrics': async () => encodeScrape(await collectFamilies(registry)),
    '/v1/metrics': () => serveDcosRegistry('default'),
    '/v1/metrics/{name}': (query) => serveDcosRegistry(query.get('name') ?? ''),
  }
}

async function encodeScrape(families: readonly MetricFamily[]): Promise<RawResponse> {
  const chunks: Buffer[] = []
  for (const family of families) {
    if (family.values.length >= YIELD_THRESHOLD_SAMPLES) await yieldToEventLoop()
    chunks.push(Buffer.from(await encodeFamily(family)))
  }
  return new RawResponse(Buffer.concat(chunks), {
    'content-type': Registry.PROMETHEUS_CONTENT_TYPE,
  })
}

function encodeFamily(family: MetricFamily): Promise<string> {
  const registry = new Registry()
  // A registry uses only a metric's `name` and `get`.
  registry.registerMetric({ name: family.name, get: async () => family } as unknown as Metric)
  return registry.metrics()
}
