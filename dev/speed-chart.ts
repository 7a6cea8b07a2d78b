/** Draws the README's chart. Its figures are those of `docs/design/bench.md`, as navstar ÷ the other system. */

const RATIOS: Readonly<Record<string, Readonly<Record<string, number>>>> = {
  'Docker Swarm’s overlay': {
    'Redis, requests per second': 1.28,
    'Redis, new connections per second': 1.28,
    'PostgreSQL, selects per second': 1.2,
    'nginx, requests per second': 1.3,
  },
  'the host network, without an overlay': { 'Redis, requests per second': 0.9 },
  'hosts with only conntrack': { 'their own requests per CPU second': 0.87 },
  'flannel’s scheme': {
    'requests per CPU second': 1.8,
    'the same without the fast path': 0.79,
  },
  'HAProxy on the entry host': { 'outside connections per CPU second': 1.42 },
  'kube-proxy, with 2,000 services': {
    'speed of a backend change': 18,
    'speed of a cold start': 1.41,
    'services per MiB of memory': 0.8,
    'idle time per CPU second': 0.02,
  },
}

const WIDTH = 730
const LINE_HEIGHT = 24
const BAR_START = 300
/** The length of a bar with the ratio 1, in pixels. */
const UNIT = 180
/** Longer bars are cut off. */
const MAX_RATIO = 2.05

/** Returns an SVG document with one bar per ratio. */
export function renderSpeedChart(): string {
  const parts: string[] = []
  let y = LINE_HEIGHT + 4
  for (const [baseline, rows] of Object.entries(RATIOS)) {
    y += LINE_HEIGHT + 4
    parts.push(`<text x="16" y="${y}" font-weight="bold">÷ ${baseline}</text>`)
    for (const [label, ratio] of Object.entries(rows)) {
      y += LINE_HEIGHT
      parts.push(`<text x="32" y="${y}">${label}</text>`, ...drawBar(ratio, y))
    }
  }
  const parity = BAR_START + UNIT
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${y + 20}" width="${WIDTH}" font-family="sans-serif" font-size="14" fill="#1f2328">`,
    '<title>navstar’s speed as a ratio to other systems; higher is better</title>',
    '<rect width="100%" height="100%" rx="6" fill="#fff"/>',
    '<text x="16" y="28" fill="#59636e">navstar ÷ other: higher is better</text>',
    `<text x="${parity}" y="28" text-anchor="middle" fill="#59636e">equal</text>`,
    `<path d="M${parity} 36V${y + 8}" stroke="#59636e" stroke-dasharray="3"/>`,
    ...parts,
    '</svg>\n',
  ].join('\n')
}

function drawBar(ratio: number, y: number): readonly string[] {
  const end = BAR_START + Math.round(UNIT * Math.min(ratio, MAX_RATIO))
  const tip = ratio > MAX_RATIO ? 'l10 8l-10 8' : 'v16'
  const colour = ratio < 1 ? '#bc4c00' : '#0969da'
  const labelX = ratio < 1 ? BAR_START + UNIT + 6 : end + (ratio > MAX_RATIO ? 16 : 6)
  return [
    `<path d="M${BAR_START} ${y - 13}H${end}${tip}H${BAR_START}z" fill="${colour}"/>`,
    `<text x="${labelX}" y="${y}" fill="${colour}">${ratio.toFixed(ratio < 10 ? 2 : 0)}×</text>`,
  ]
}
