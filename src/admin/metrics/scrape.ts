/** The answer to a scrape, in the format that it asks for. */
import { setImmediate as endOfTurn } from 'node:timers/promises'
import type { Registry } from 'prom-client'
import { NavstarError } from '../../base/error.ts'
import { type MetricFamily, readFamilies } from '../../base/metric-family.ts'
import { Reply, type Resources } from '../resource.ts'
import { DCOS_METRICS, readDcosFamilies } from './dcos-names.ts'
import { encodeProtobuf } from './protobuf.ts'
import { encodeText } from './text.ts'

const TEXT = 'text/plain; version=0.0.4; charset=utf-8'
const PROTOBUF =
  'application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited'
/** A metric with so many samples is encoded in a separate turn of the event loop. */
const MANY_SAMPLES = 500

/** Our metrics, and those of dcos-net. */
export function metricResources(registry: Registry): Resources {
  const ofDcos = async (name: string) => {
    if (!Object.hasOwn(DCOS_METRICS, name))
      throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find registry ${name}` })
    return replyOf(await readDcosFamilies(registry, name))
  }
  return {
    '/metrics': async (_query, _body, headers) =>
      replyOf(await readFamilies(registry), headers?.accept),
    '/v1/metrics': () => ofDcos('default'),
    '/v1/metrics/{name}': (query) => ofDcos(query.get('name') ?? ''),
  }
}

/** @param accept the request's header; the answer is text unless it prefers protobuf */
async function replyOf(families: readonly MetricFamily[], accept = ''): Promise<Reply> {
  const isProtobuf =
    qualityOf(accept, /vnd\.google\.protobuf.*encoding=delimited/) >
    qualityOf(accept, /text\/plain/)
  const parts: Buffer[] = []
  for (const family of families) {
    if (family.values.length >= MANY_SAMPLES) await endOfTurn()
    parts.push(isProtobuf ? encodeProtobuf(family) : encodeText(family))
  }
  return new Reply(Buffer.concat(parts), { 'content-type': isProtobuf ? PROTOBUF : TEXT })
}

/** **Source:** RFC 9110 §12.4.2 */
function qualityOf(accept: string, type: RegExp): number {
  const offers = accept.split(',').filter((offer) => type.test(offer))
  return Math.max(0, ...offers.map((offer) => Number(/;\s*q=([\d.]+)/.exec(offer)?.[1] ?? 1)))
}
