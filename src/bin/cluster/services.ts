/** The list of services: `navstar vips --cluster` and `navstar top`. */

import { counted } from '../../base/wording.ts'
import type { ServicesView } from '../../model/cluster-view.ts'
import { askDaemon, type Command, type Given, refuseUsage } from '../command.ts'
import { pathOf, READING_FLAGS, show } from '../reading.ts'
import { cut, hasScreen, screenSize } from '../screen.ts'
import { missingLines, sinceText, TRAFFIC_HEADS, table, trafficCells, trafficText } from './text.ts'

/** Each has its first letter as its key. */
const SORTS = ['requests', 'failures', 'p99', 'health', 'name']
const HEADS = ['service', 'health', 'in', ...TRAFFIC_HEADS]
const ROWS_WITHOUT_SCREEN = 20
const MIN_NAME_WIDTH = 16

/** `navstar top`: the busiest services, live. */
export const topCommand: Command = {
  name: 'top',
  summary: 'Watch the busiest, slowest or most failing services of the cluster',
  description: [
    'Fills the terminal and refreshes each second. The keys r, f, p, h and n sort; q quits. Without a',
    `terminal, or with --json, it prints the first ${ROWS_WITHOUT_SCREEN} once. WORD is part of a name, or the address of a`,
    'VIP, backend or host. navstar backends --help explains the columns.',
  ].join('\n'),
  operands: ['', 'WORD'],
  flags: [
    { name: 'sort', placeholder: SORTS.join('|'), help: 'The order', defaultText: 'requests' },
    ...READING_FLAGS,
  ],
  run: top,
}

/** Prints all services that match a word, the worst first. @returns the exit code */
export function showServices(given: Given, word: string | undefined): Promise<number> {
  return show(given, {
    ask: () =>
      askDaemon<ServicesView>(given, pathOf('cluster/services', { q: word, sort: 'health' })),
    textOf: ({ total, services, missing }) => {
      const rows = services.map((row) => [
        ...serviceCells(row),
        `${row.why ?? ''}${sinceText(row.sinceMs)}`,
      ])
      return [
        totalText(total, word),
        ...missingLines(missing),
        ...table([...HEADS, 'why'], rows),
      ].join('\n')
    },
    isWell: ({ services }) => services.every(({ health }) => health === 'healthy'),
  })
}

async function top(given: Given): Promise<number> {
  const [word] = given.operands
  let { sort = 'requests' } = given.values
  if (!SORTS.includes(sort)) return refuseUsage(`--sort takes one of ${SORTS.join(', ')}.`)
  const isLive = hasScreen() && !given.switches.has('json')
  const switches = isLive ? new Set(['watch']) : given.switches
  return show(
    { ...given, switches },
    {
      ask: () => {
        const limit = String(isLive ? screenSize().height : ROWS_WITHOUT_SCREEN)
        return askDaemon<ServicesView>(given, pathOf('cluster/services', { q: word, sort, limit }))
      },
      textOf: (view) =>
        topText(view, `${totalText(view.total, word)}, by ${sort}`, isLive ? screenSize() : {}),
      keys: {
        help: `sort: ${SORTS.map((name) => `${name[0]} ${name}`).join(', ')}`,
        press: (key) => {
          sort = SORTS.find((name) => name[0] === key) ?? sort
        },
      },
    },
  )
}

/** Names are cut so that the numbers fit. */
function topText(
  view: ServicesView,
  title: string,
  { width = Infinity, height = Infinity },
): string {
  const rows = view.services.map(serviceCells)
  const withNames = (nameWidth: number) =>
    table(
      HEADS,
      rows.map(([name = '', ...cells]) => [cut(name, nameWidth), ...cells]),
    )
  const spare = Math.max(0, width - (withNames(MIN_NAME_WIDTH)[0]?.length ?? 0))
  const head = [title, `all: ${trafficText(view.traffic)}`, ...missingLines(view.missing)]
  return [...head, '', ...withNames(MIN_NAME_WIDTH + spare)].slice(0, height).join('\n')
}

function totalText(total: number, word: string | undefined): string {
  return `${counted(total, 'service')}${word === undefined ? '' : ` matching ${word}`}`
}

function serviceCells({
  id,
  health,
  backends,
  traffic,
}: ServicesView['services'][number]): string[] {
  const total = backends.in + backends.draining + backends.out
  return [id, health, `${backends.in}/${total}`, ...trafficCells(traffic)]
}
