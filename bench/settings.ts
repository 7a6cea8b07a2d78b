import type { BenchSandbox } from './places.ts'
import type { Row } from './table.ts'

export interface Settings {
  /** Adds the runs with 50,000 VIPs and with 50 idle nodes. */
  readonly isLarge: boolean
  /** The number of interleaved repeats of each workload. */
  readonly repeats: number
  /** The duration of one repeat. */
  readonly seconds: number
  /** The cluster sizes of the `scale` benchmark. */
  readonly nodes: readonly number[]
  /** Prints a progress message. */
  readonly say: (line: string) => void
}

/** A benchmark, which runs in a sandbox and returns its rows of the results table. */
export type Measure = (sandbox: BenchSandbox, settings: Settings) => Promise<Row[]>
