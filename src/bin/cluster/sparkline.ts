const BARS = '▁▂▃▄▅▆▇█'

/**
 * Values as bars from zero to their peak. A bar is the highest of its steps, so that a short outage stays
 * visible. Only zero gets the lowest bar; `·` is where nothing was measured.
 */
export function sparkline(values: readonly (number | null)[], stepsPerBar: number): string {
  const peak = peakOf(values) || 1
  let line = ''
  for (let at = 0; at < values.length; at += stepsPerBar) {
    const value = peakOf(values.slice(at, at + stepsPerBar))
    line += value === undefined ? '·' : BARS.charAt(Math.ceil((value / peak) * (BARS.length - 1)))
  }
  return line
}

/** The highest value, if any was measured. */
export function peakOf(values: readonly (number | null)[]): number | undefined {
  const measured = values.filter((value) => value !== null)
  return measured.length === 0 ? undefined : Math.max(...measured)
}
