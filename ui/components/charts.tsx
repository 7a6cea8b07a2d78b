/**
 * Time series charts of traffic, drawn with uPlot. The cursor is synchronized across all charts.
 */
import type { VNode } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import Plot from 'uplot'
import type { HistoryView, TrafficStats } from '../../src/model/cluster-view.ts'
import { useLiveApiResource } from '../state/live.ts'
import { withQuery } from '../state/route.ts'
import { theme } from '../state/theme.ts'
import { formatMilliseconds, formatNumber, formatTime } from './format.ts'
import { Card, ErrorNotice, NodesNotReportingWarning } from './layout.tsx'

type Metric = keyof HistoryView & keyof TrafficStats

const HEIGHT_PX = 132
/**
 * A chart's time axis starts at the oldest available sample, but spans at least this many samples.
 * Samples are 10 seconds apart.
 */
const MIN_STEPS = 13
const TICK_SECONDS = [60, 120, 300, 600, 900, 1800]
const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })

/**
 * Charts the last hour of traffic of the service `name`, or of all services if `name` is empty.
 * Each chart also shows one value as a number: the value under the mouse pointer, or else the
 * current value from `now`.
 */
export function TrafficCharts({
  name = '',
  now,
}: {
  name?: string
  now: { traffic: TrafficStats; missing: HistoryView['missing'] } | undefined
}): VNode {
  const { value: history, error } = useLiveApiResource<HistoryView>(
    withQuery('cluster/history', { name }),
  )
  if (error) return <ErrorNotice problem={error} />
  const shown = { history, traffic: now?.traffic }
  return (
    <>
      <div class="charts">
        <Chart title="Attempts" metric="attemptsPerSecond" {...shown} />
        <Chart title="Failures" metric="failuresPerSecond" {...shown} />
        <Chart title="Connect time" metric="p99Ms" {...shown} />
      </div>
      <NodesNotReportingWarning nodes={now?.missing.length ? now.missing : history?.missing} />
    </>
  )
}

function Chart(props: {
  title: string
  metric: Metric
  history: HistoryView | undefined
  traffic: TrafficStats | undefined
}): VNode {
  const { title, metric, history, traffic } = props
  const box = useRef<HTMLDivElement>(null)
  const [plot, setPlot] = useState<Plot>()
  const [cursorIndex, setCursorIndex] = useState<number>()
  useEffect(() => {
    const element = box.current
    if (element === null) return undefined
    const created = new Plot(buildPlotOptions(metric, setCursorIndex), [[], [], []], element)
    const observer = new ResizeObserver(() =>
      created.setSize({ width: element.clientWidth, height: HEIGHT_PX }),
    )
    observer.observe(element)
    setPlot(created)
    return () => {
      observer.disconnect()
      created.destroy()
    }
  }, [metric, theme.value])
  useEffect(() => {
    if (history) plot?.setData(buildSeries(history, metric))
  }, [plot, history, metric])

  const [atSeconds, value, p50Ms] =
    cursorIndex === undefined || plot === undefined
      ? [undefined, traffic?.[metric], traffic?.p50Ms]
      : plot.data.map((series) => series[cursorIndex] ?? undefined)
  const isEmpty = history?.[metric].every((step) => step === null)
  return (
    <Card
      title={title}
      aside={<span class="muted">{atSeconds ? formatTime(atSeconds * 1000) : 'now'}</span>}
    >
      <ChartValue metric={metric} value={value} p50Ms={p50Ms} />
      <div
        class="plot"
        role="img"
        aria-label={`${title} within the last hour`}
        aria-busy={!history}
      >
        <div ref={box} />
        {isEmpty && <span class="muted">Nothing measured yet</span>}
      </div>
    </Card>
  )
}

function ChartValue({
  metric,
  value,
  p50Ms,
}: {
  metric: Metric
  value: number | undefined
  p50Ms: number | undefined
}): VNode {
  if (metric === 'p99Ms') {
    return (
      <p class="reading">
        <b>{formatMilliseconds(value)}</b> <span class="key">p99</span>{' '}
        <b>{formatMilliseconds(p50Ms)}</b> <span class="key dashed">p50</span>
      </p>
    )
  }
  const tone = metric === 'failuresPerSecond' && value ? 'critical' : undefined
  return (
    <p class="reading">
      <b class={tone}>{formatNumber(value)}</b> per second
    </p>
  )
}

/**
 * Converts the traffic history into the three arrays that uPlot draws: timestamps in Unix seconds,
 * the values of `metric`, and the median connect times.
 */
function buildSeries(history: HistoryView, metric: Metric): Plot.AlignedData {
  const { attemptsPerSecond: steps, endMs, stepMs } = history
  const first = Math.min(
    steps.findIndex((step) => step !== null),
    steps.length - MIN_STEPS,
  )
  const start = first < 0 ? -MIN_STEPS : first
  const seconds = steps.map((_, index) => (endMs - (steps.length - 1 - index) * stepMs) / 1000)
  return [seconds.slice(start), history[metric].slice(start), history.p50Ms.slice(start)]
}

function buildPlotOptions(
  metric: Metric,
  onPoint: (index: number | undefined) => void,
): Plot.Options {
  const style = getComputedStyle(document.body)
  const colour = (name: string) => style.getPropertyValue(`--${name}`)
  const stroke = ({ data }: Plot) =>
    colour(metric === 'failuresPerSecond' && data[1]?.some(Boolean) ? 'critical' : 'graph')
  const axis = { stroke: colour('muted'), font: `11px ${style.fontFamily}`, ticks: { show: false } }
  const points = { size: 3, fill: stroke }
  return {
    width: 0,
    height: HEIGHT_PX,
    padding: [8, 18, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: 'charts' } },
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? undefined)] },
    scales: { y: { range: (_plot, _min, max) => [0, max * 1.15 || 1] } },
    series: [
      {},
      { stroke, width: 1.5, points, fill: (plot) => `${stroke(plot)}1c` },
      { stroke, dash: [4, 3], points, show: metric === 'p99Ms' },
    ],
    axes: [
      {
        ...axis,
        size: 28,
        space: 64,
        incrs: TICK_SECONDS,
        grid: { show: false },
        values: '{HH}:{mm}',
      },
      {
        ...axis,
        size: 46,
        space: 28,
        grid: { stroke: colour('line'), width: 1 },
        values: (_plot, ticks) =>
          ticks.map((tick) =>
            metric.endsWith('Ms') && tick >= 1000 ? `${tick / 1000} s` : COMPACT.format(tick),
          ),
      },
    ],
  }
}
