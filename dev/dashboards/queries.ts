/**
 * Builds PromQL for the series that a dashboard's drop-downs select. Metric names are given without
 * the prefix `navstar_`.
 */
export class Queries {
  readonly #matchers: string

  /** @param matchers e.g. `job="$job"` */
  constructor(matchers: string) {
    this.#matchers = matchers
  }

  /** Adds a label matcher. */
  where(matcher: string): Queries {
    return new Queries(`${this.#matchers}, ${matcher}`)
  }

  series(metric: string): string {
    const prefix = /^(up$|process_|nodejs_)/.test(metric) ? '' : 'navstar_'
    return `${prefix}${metric}{${this.#matchers}}`
  }

  sum(gauge: string, by = ''): string {
    return `sum by (${by}) (${this.series(gauge)})`
  }

  /** Returns the median across nodes. */
  median(gauge: string, by = ''): string {
    return `quantile by (${by}) (0.5, ${this.series(gauge)})`
  }

  rate(counter: string, by = ''): string {
    return `sum by (${by}) (rate(${this.series(counter)}[$__rate_interval]))`
  }

  quantile(share: number, histogram: string, by = ''): string {
    const rate = this.rate(`${histogram}_bucket`, by ? `le, ${by}` : 'le')
    return `histogram_quantile(${share}, ${rate})`
  }

  /** The median and the 99th percentile, by legend. */
  percentiles(histogram: string): Readonly<Record<string, string>> {
    return { p50: this.quantile(0.5, histogram), p99: this.quantile(0.99, histogram) }
  }
}
