/**
 * Prometheus' text format 0.0.4. The writer of prom-client escapes every label of every line at every scrape, in one
 * turn of the event loop.
 *
 * **Source:** prometheus/docs, `exposition_formats.md`
 */
import type { Labels, MetricFamily } from '../../base/metric-family.ts'

const labelTexts = new WeakMap<Labels, string>()

/** The lines of a metric. */
export function encodeText({ name, help, type, values }: MetricFamily): Buffer {
  let text = `# HELP ${name} ${escapeText(help)}\n# TYPE ${name} ${type}\n`
  for (const { metricName = name, labels, sharedLabels, value } of values) {
    const shared = sharedLabels ? textOf(sharedLabels) : ''
    const own = textOf(labels)
    const all = shared && own ? `${shared},${own}` : shared || own
    text += all ? `${metricName}{${all}} ${value}\n` : `${metricName} ${value}\n`
  }
  return Buffer.from(text)
}

function textOf(labels: Labels): string {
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
