import type { VNode } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import Plot from 'uplot'
import type { HistoryView, Traffic } from '../../src/model/cluster-view.ts'
import { useLive } from '../state/live.ts'
import { withQuery } from '../state/route.ts'
import { theme } from '../state/theme.ts'
import { clockText, millisecondsText, numberText } from './format.ts'
import { Card, Failure, Missing } from './layout.tsx'

type Measure = keyof HistoryView & keyof Traffic

const HEIGHT_PX = 132
/** A young cluster fills its charts: they begin at the first value, but span at least so many steps. */
const MIN_STEPS = 13
const TICK_SECONDS = [60, 120, 300, 600, 900, 1800]
const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })

/** The last hour of a service, or of all; `now` has the current numbers. */
export function Charts({
  name = '',
  now,
}: {
  name?: string
  now: { traffic: Traffic; missing: HistoryView['missing'] } | undefined
}): VNode {
  const { value: history, error } = useLive<HistoryView>(withQuery('cluster/history', { name }))
  if (error) return <Failure problem={error} />
  const shown = { history, traffic: now?.traffic }
  return (
    <>
      <div class="charts">
        <Chart title="Requests" measure="requestsPerSecond" {...shown} />
        <Chart title="Failures" measure="failuresPerSecond" {...shown} />
        <Chart title="Connect time" measure="p99Ms" {...shown} />
      </div>
      <Missing nodes={now?.missing.length ? now.missing : history?.missing} />
    </>
  )
}

function Chart(props: {
  title: string
  measure: Measure
  history: HistoryView | undefined
  traffic: Traffic | undefined
}): VNode {
  const { title, measure, history, traffic } = props
  const box = useRef<HTMLDivElement>(null)
  const [plot, setPlot] = useState<Plot>()
  const [pointed, setPointed] = useState<number>()
  useEffect(() => {
    const element = box.current
    if (element === null) return undefined
    const made = new Plot(optionsOf(measure, setPointed), [[], [], []], element)
    const sizes = new ResizeObserver(() =>
      made.setSize({ width: element.clientWidth, height: HEIGHT_PX }),
    )
    sizes.observe(element)
    setPlot(made)
    return () => {
      sizes.disconnect()
      made.destroy()
    }
  }, [measure, theme.value])
  useEffect(() => {
    if (history) plot?.setData(seriesOf(history, measure))
  }, [plot, history, measure])

  const [atSeconds, value, p50Ms] =
    pointed === undefined || plot === undefined
      ? [undefined, traffic?.[measure], traffic?.p50Ms]
      : plot.data.map((series) => series[pointed] ?? undefined)
  const isEmpty = history?.[measure].every((step) => step === null)
  return (
    <Card
      title={title}
      aside={<span class="muted">{atSeconds ? clockText(atSeconds * 1000) : 'now'}</span>}
    >
      <Reading measure={measure} value={value} p50Ms={p50Ms} />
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

function Reading({
  measure,
  value,
  p50Ms,
}: {
  measure: Measure
  value: number | undefined
  p50Ms: number | undefined
}): VNode {
  if (measure === 'p99Ms') {
    return (
      <p class="reading">
        <b>{millisecondsText(value)}</b> <span class="key">p99</span>{' '}
        <b>{millisecondsText(p50Ms)}</b> <span class="key dashed">p50</span>
      </p>
    )
  }
  const tone = measure === 'failuresPerSecond' && value ? 'critical' : undefined
  return (
    <p class="reading">
      <b class={tone}>{numberText(value)}</b> per second
    </p>
  )
}

/** Seconds since 1970, the measure, and the median connect time. */
function seriesOf(history: HistoryView, measure: Measure): Plot.AlignedData {
  const { requestsPerSecond: steps, endMs, stepMs } = history
  const first = Math.min(
    steps.findIndex((step) => step !== null),
    steps.length - MIN_STEPS,
  )
  const start = first < 0 ? -MIN_STEPS : first
  const seconds = steps.map((_, index) => (endMs - (steps.length - 1 - index) * stepMs) / 1000)
  return [seconds.slice(start), history[measure].slice(start), history.p50Ms.slice(start)]
}

function optionsOf(measure: Measure, onPoint: (index: number | undefined) => void): Plot.Options {
  const style = getComputedStyle(document.body)
  const colour = (name: string) => style.getPropertyValue(`--${name}`)
  const stroke = ({ data }: Plot) =>
    colour(measure === 'failuresPerSecond' && data[1]?.some(Boolean) ? 'critical' : 'graph')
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
      { stroke, dash: [4, 3], points, show: measure === 'p99Ms' },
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
            measure.endsWith('Ms') && tick >= 1000 ? `${tick / 1000} s` : COMPACT.format(tick),
          ),
      },
    ],
  }
}
