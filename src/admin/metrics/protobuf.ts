/**
 * Prometheus' protobuf format, the only one with native histograms. Bytes are strings here, a character each: they
 * are cheaper to join than buffers.
 *
 * **Source:** prometheus/client_model, `io/prometheus/client/metrics.proto`
 */
import type { Labels, MetricFamily, Sample } from '../../base/metric-family.ts'

const TYPES = { counter: 0, gauge: 1, summary: 2, histogram: 4 } as const

// The numbers of the fields of each message.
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

/** A `MetricFamily` after its length; nothing for a metric without series. */
export function encodeProtobuf({ name, help, type, values }: MetricFamily): Buffer {
  if (values.length === 0) return Buffer.alloc(0)
  let family = text(FAMILY.name, name) + text(FAMILY.help, help) + whole(FAMILY.type, TYPES[type])
  const add = (labels: Labels, fields: string) => {
    family += nested(FAMILY.metric, labelFields(labels) + nested(METRIC[type], fields))
  }
  let histogram = ''
  for (const { metricName = '', labels, sharedLabels = labels, value, native } of values) {
    if (type === 'counter' || type === 'gauge') add(labels, double(SINGLE.value, value))
    else if (metricName.endsWith('_bucket')) histogram += bucket(labels['le'], value)
    else if (metricName.endsWith('_sum')) histogram += double(HISTOGRAM.sum, value)
    else {
      add(sharedLabels, histogram + whole(HISTOGRAM.count, value) + nativeFields(native))
      histogram = ''
    }
  }
  return Buffer.from(varint(family.length) + family, 'latin1')
}

/** The bucket `+Inf` follows from the count. */
function bucket(upperBound: Labels[string], count: number): string {
  if (typeof upperBound !== 'number') return ''
  return nested(
    HISTOGRAM.bucket,
    whole(BUCKET.count, count) + double(BUCKET.upperBound, upperBound),
  )
}

/** In schema 0, bucket n ends at 2ⁿ. Each count is written as its difference from the previous one. */
function nativeFields(native: Sample['native']): string {
  if (native === undefined) return ''
  const [lowest = 0, ...counts] = native.counts
  const span = signed(SPAN.offset, native.lowestPower + 1) + whole(SPAN.length, counts.length)
  return [
    signed(HISTOGRAM.schema, 0),
    double(HISTOGRAM.zeroThreshold, 2 ** native.lowestPower),
    whole(HISTOGRAM.zeroCount, lowest),
    nested(HISTOGRAM.span, span),
    ...counts.map((count, index) => signed(HISTOGRAM.delta, count - (counts[index - 1] ?? 0))),
  ].join('')
}

const encodedLabels = new WeakMap<Labels, string>()

function labelFields(labels: Labels): string {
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

function whole(field: number, value: number): string {
  return varint(field * 8) + varint(value)
}

function signed(field: number, value: number): string {
  return whole(field, value < 0 ? -2 * value - 1 : 2 * value)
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
