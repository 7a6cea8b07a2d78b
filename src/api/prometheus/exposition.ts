/**
 * Serves Prometheus scrapes in the text or protobuf exposition format, as the Accept header
 * prefers. Both encoders work one metric family at a time and cache encoded label sets, so that a
 * large scrape does not block the event loop.
 */
import { setImmediate as yieldToEventLoop } from 'node:timers/promises'
import type { Registry } from 'prom-client'
import { NavstarError } from '../../base/errors.ts'
import {
  collectFamilies,
  type MetricFamily,
  type MetricLabels,
  type MetricSample,
} from '../../base/metrics.ts'
import { type ApiRoutes, RawResponse } from '../route.ts'
import { collectDcosMetrics, DCOS_ALIASES } from './dcos-aliases.ts'

const TEXT = 'text/plain; version=0.0.4; charset=utf-8'
const PROTOBUF =
  'application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited'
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
    '/metrics': async (_query, _body, headers) =>
      encodeScrape(await collectFamilies(registry), headers?.accept),
    '/v1/metrics': () => serveDcosRegistry('default'),
    '/v1/metrics/{name}': (query) => serveDcosRegistry(query.get('name') ?? ''),
  }
}

/** Encodes a scrape in Prometheus' text format, unless the Accept header prefers protobuf. */
async function encodeScrape(families: readonly MetricFamily[], accept = ''): Promise<RawResponse> {
  const isProtobuf =
    acceptQuality(accept, /vnd\.google\.protobuf.*encoding=delimited/) >
    acceptQuality(accept, /text\/plain/)
  const chunks: Buffer[] = []
  for (const family of families) {
    if (family.values.length >= YIELD_THRESHOLD_SAMPLES) await yieldToEventLoop()
    chunks.push(isProtobuf ? encodeProtobuf(family) : encodeMetrics(family))
  }
  return new RawResponse(Buffer.concat(chunks), {
    'content-type': isProtobuf ? PROTOBUF : TEXT,
  })
}

/** Returns the highest `q` value that `accept` gives a media type. **Source:** RFC 9110 §12.4.2 */
function acceptQuality(accept: string, type: RegExp): number {
  const offers = accept.split(',').filter((offer) => type.test(offer))
  return Math.max(0, ...offers.map((offer) => Number(/;\s*q=([\d.]+)/.exec(offer)?.[1] ?? 1)))
}

const labelTexts = new WeakMap<MetricLabels, string>()

/**
 * Encodes a metric family in Prometheus' text format 0.0.4. The encoder of prom-client is not used,
 * because it escapes every label of every line on each scrape without yielding to the event loop.
 *
 * **Source:** prometheus/docs, `exposition_formats.md`
 */
export function encodeMetrics({ name, help, type, values }: MetricFamily): Buffer {
  let text = `# HELP ${name} ${escapeText(help)}\n# TYPE ${name} ${type}\n`
  for (const { metricName = name, labels, sharedLabels, value } of values) {
    const shared = sharedLabels ? formatLabels(sharedLabels) : ''
    const own = formatLabels(labels)
    const all = shared && own ? `${shared},${own}` : shared || own
    text += all ? `${metricName}{${all}} ${value}\n` : `${metricName} ${value}\n`
  }
  return Buffer.from(text)
}

function formatLabels(labels: MetricLabels): string {
  const known = labelTexts.get(labels)
  if (known !== undefined) return known
  const text = Object.entries(labels)
    .map(([name, value]) => `${name}="${escapeText(String(value)).replaceAll('"', '\\"')}"`)
    .join(',')
  labelTexts.set(labels, text)
  return text
}

function escapeText(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('\n', '\\n')
}

const TYPES = { counter: 0, gauge: 1, summary: 2, histogram: 4 } as const

// The field numbers of the protobuf messages in Prometheus' `metrics.proto`.
const FAMILY = { name: 1, help: 2, type: 3, metric: 4 } as const
const METRIC = { label: 1, gauge: 2, counter: 3, summary: 4, histogram: 7 } as const
const LABEL = { name: 1, value: 2 } as const
const SINGLE = { value: 1 } as const
const HISTOGRAM = {
  count: 1,
  sum: 2,
  bucket: 3,
  schema: 5,
  zeroThreshold: 6,
  zeroCount: 7,
  span: 12,
  delta: 13,
} as const
const BUCKET = { count: 1, upperBound: 2 } as const
const SPAN = { offset: 1, length: 2 } as const

/**
 * Encodes a metric family as a length-delimited protobuf `MetricFamily` message. A family without
 * time series yields no bytes. Prometheus accepts native histograms only in protobuf. The encoder
 * builds its output in Latin-1 strings, which are cheaper to concatenate than buffers.
 *
 * **Source:** prometheus/client_model, `io/prometheus/client/metrics.proto`
 */
function encodeProtobuf({ name, help, type, values }: MetricFamily): Buffer {
  if (values.length === 0) return Buffer.alloc(0)
  let family =
    text(FAMILY.name, name) + text(FAMILY.help, help) + unsigned(FAMILY.type, TYPES[type])
  const add = (labels: MetricLabels, fields: string) => {
    family += nested(FAMILY.metric, labelFields(labels) + nested(METRIC[type], fields))
  }
  let histogram = ''
  for (const { metricName = '', labels, sharedLabels = labels, value, native } of values) {
    if (type === 'counter' || type === 'gauge') add(labels, double(SINGLE.value, value))
    else if (metricName.endsWith('_bucket')) histogram += bucket(labels['le'], value)
    else if (metricName.endsWith('_sum')) histogram += double(HISTOGRAM.sum, value)
    else {
      add(sharedLabels, histogram + unsigned(HISTOGRAM.count, value) + nativeFields(native))
      histogram = ''
    }
  }
  return Buffer.from(varint(family.length) + family, 'latin1')
}

/**
 * Encodes a histogram bucket. The `+Inf` bucket is omitted, as Prometheus derives it from the
 * sample count.
 */
function bucket(upperBound: MetricLabels[string], count: number): string {
  if (typeof upperBound !== 'number') return ''
  return nested(
    HISTOGRAM.bucket,
    unsigned(BUCKET.count, count) + double(BUCKET.upperBound, upperBound),
  )
}

/**
 * Encodes the protobuf fields of a Prometheus native histogram. Bucket n has the upper bound 2ⁿ
 * (schema 0), and bucket counts are delta-encoded.
 */
function nativeFields(native: MetricSample['native']): string {
  if (native === undefined) return ''
  const [lowest = 0, ...counts] = native.counts
  const span = signed(SPAN.offset, native.lowestPower + 1) + unsigned(SPAN.length, counts.length)
  return [
    signed(HISTOGRAM.schema, 0),
    double(HISTOGRAM.zeroThreshold, 2 ** native.lowestPower),
    unsigned(HISTOGRAM.zeroCount, lowest),
    nested(HISTOGRAM.span, span),
    ...counts.map((count, index) => signed(HISTOGRAM.delta, count - (counts[index - 1] ?? 0))),
  ].join('')
}

const encodedLabels = new WeakMap<MetricLabels, string>()

function labelFields(labels: MetricLabels): string {
  const known = encodedLabels.get(labels)
  if (known !== undefined) return known
  const fields = Object.entries(labels)
    .map(([name, value]) =>
      nested(METRIC.label, text(LABEL.name, name) + text(LABEL.value, String(value))),
    )
    .join('')
  encodedLabels.set(labels, fields)
  return fields
}

function varint(value: number): string {
  if (value < 128) return String.fromCharCode(value)
  return String.fromCharCode(128 + (value % 128)) + varint(Math.floor(value / 128))
}

function unsigned(field: number, value: number): string {
  return varint(field * 8) + varint(value)
}

function signed(field: number, value: number): string {
  return unsigned(field, value < 0 ? -2 * value - 1 : 2 * value)
}

const doubleBytes = Buffer.alloc(8)

function double(field: number, value: number): string {
  doubleBytes.writeDoubleLE(value)
  return varint(field * 8 + 1) + doubleBytes.toString('latin1')
}

function nested(field: number, bytes: string): string {
  return varint(field * 8 + 2) + varint(bytes.length) + bytes
}

function text(field: number, value: string): string {
  const isAscii = Buffer.byteLength(value) === value.length
  return nested(field, isAscii ? value : Buffer.from(value).toString('latin1'))
}
