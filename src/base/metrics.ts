/**
 * Two additions to prom-client: reading all metrics as plain data for a scrape, and defining
 * metrics whose values are fetched at scrape time from another source, such as `navstar-dns`.
 */
import { Counter, Gauge, type Registry } from 'prom-client'

/**
 * The labels of a Prometheus series, e.g. `{ state: 'alive' }`. Never mutate such an object,
 * because its encoded form is cached by object identity.
 */
type MetricLabels = Readonly<Partial<Record<string, string | number>>>

/**
 * One line of a Prometheus scrape. A histogram has several: its buckets, then its sum and its
 * count.
 */
export interface MetricSample {
  /** For histograms and summaries, the name including `_bucket`, `_sum` or `_count`. */
  readonly metricName?: string | undefined
  /** The labels of this sample alone, such as a histogram's bucket bound `le`. */
  readonly labels: MetricLabels
  /** The labels that several samples have in common. prom-client encodes each such object once. */
  readonly sharedLabels?: MetricLabels
  readonly value: number
}

/** A metric with all its series. */
export interface MetricFamily {
  readonly name: string
  readonly help: string
  readonly type: 'counter' | 'gauge' | 'histogram' | 'summary'
  readonly values: readonly MetricSample[]
}

/**
 * The methods through which prom-client's registry reads a metric. Its type definitions omit them.
 */
interface Readable {
  readonly name: string
  get(): Promise<MetricFamily>
  getForPromString?(): Promise<MetricFamily>
}

/**
 * Reads the current values of the selected Prometheus metrics. They are read concurrently, so that
 * metrics with the same data source can share one request to it.
 */
export function collectFamilies(
  registry: Registry,
  isWanted: (name: string) => boolean = () => true,
): Promise<MetricFamily[]> {
  const metrics = registry.getMetricsAsArray() as unknown as readonly Readable[]
  const wanted = metrics.filter(({ name }) => isWanted(name))
  return Promise.all(wanted.map((metric) => metric.getForPromString?.() ?? metric.get()))
}

/**
 * A Prometheus metric whose values are computed when it is scraped, from data fetched just then.
 */
export interface ScrapedMetric<Data> {
  readonly help: string
  readonly labels?: readonly string[]
  /** Returns one `[label values, sample value]` pair per series. Duplicate series are summed. */
  valuesOf(snapshot: Data): readonly (readonly [labels: readonly string[], value: number])[]
}

/**
 * Registers Prometheus metrics whose values are fetched at scrape time. A metric whose name ends in
 * `_total` becomes a counter, and any other becomes a gauge.
 *
 * @param read called once per scrape; returns undefined while the source is unavailable
 */
export function defineScraped<Data>(
  registry: Registry,
  metrics: Readonly<Record<string, ScrapedMetric<Data>>>,
  read: () => Promise<Data | undefined>,
): void {
  let pending: Promise<Data | undefined> | undefined
  const sharedRead = () => {
    pending ??= read().finally(() => {
      pending = undefined
    })
    return pending
  }
  for (const [name, { help, labels = [], valuesOf }] of Object.entries(metrics)) {
    const kind = name.endsWith('_total') ? Counter : Gauge
    new kind({
      name,
      help,
      labelNames: labels,
      registers: [registry],
      async collect() {
        const snapshot = await sharedRead()
        this.reset()
        for (const [values, value] of snapshot ? valuesOf(snapshot) : []) {
          const given = labels.map((label, index) => [label, values[index] ?? ''] as const)
          this.inc(Object.fromEntries(given), value)
        }
      },
    })
  }
}
