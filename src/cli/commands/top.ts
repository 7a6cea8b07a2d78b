/** `navstar top` shows the services with the most traffic or failures, and refreshes each second. */
import type { ServicesView } from '../../model/cluster-view.ts'
import { type CliCommand, callDaemonApi, type ParsedArgs, printUsageError } from '../command.ts'
import { formatMissing, formatTable, formatTraffic } from '../format.ts'
import {
  ellipsize,
  isInteractive,
  runViewCommand,
  terminalSize,
  VIEW_FLAGS,
  withQuery,
} from '../watch.ts'
import { formatServiceCells, formatServiceTotal, SERVICE_HEADINGS } from './services.ts'

/** The sort orders of `navstar top`. The first letter of each is its keyboard shortcut. */
const SORTS = ['attempts', 'failures', 'p99', 'health', 'name']
const ROWS_WITHOUT_SCREEN = 20
const MIN_NAME_WIDTH = 16

export const topCommand: CliCommand = {
  name: 'top',
  summary: 'Watch the busiest, slowest or most failing services of the cluster',
  description: [
    'Fills the terminal and refreshes each second. The keys a, f, p, h and n sort; q quits. Without a',
    `terminal, or with --json, it prints the first ${ROWS_WITHOUT_SCREEN} once. WORD is part of a name, or the address of a`,
    'VIP, backend or host. For the columns, see navstar services --help.',
  ].join('\n'),
  operands: ['', 'WORD'],
  flags: [
    { name: 'sort', placeholder: SORTS.join('|'), help: 'The sort order', defaultText: 'attempts' },
    ...VIEW_FLAGS,
  ],
  run: top,
}

async function top(args: ParsedArgs): Promise<number> {
  const [word] = args.operands
  let { sort = 'attempts' } = args.values
  if (sort === 'requests') sort = 'attempts' // Accept the sort order's former name.
  if (!SORTS.includes(sort)) return printUsageError(`--sort takes one of ${SORTS.join(', ')}.`)
  const isLive = isInteractive() && !args.switches.has('json')
  const switches = isLive ? new Set(['watch']) : args.switches
  return runViewCommand(
    { ...args, switches },
    {
      fetch: () => {
        const limit = String(isLive ? terminalSize().height : ROWS_WITHOUT_SCREEN)
        return callDaemonApi<ServicesView>(
          args,
          withQuery('cluster/services', { q: word, sort, limit }),
        )
      },
      format: (view) =>
        topText(
          view,
          `${formatServiceTotal(view.total, word)}, by ${sort}`,
          isLive ? terminalSize() : {},
        ),
      keys: {
        help: `sort: ${SORTS.map((name) => `${name[0]} ${name}`).join(', ')}`,
        press: (key) => {
          sort = SORTS.find((name) => name[0] === key) ?? sort
        },
      },
    },
  )
}

/** Formats the table of `navstar top`. Service names are truncated to fit the terminal's width. */
function topText(
  view: ServicesView,
  title: string,
  { width = Infinity, height = Infinity },
): string {
  const rows = view.services.map(formatServiceCells)
  const withNames = (nameWidth: number) =>
    formatTable(
      SERVICE_HEADINGS,
      rows.map(([name = '', ...cells]) => [ellipsize(name, nameWidth), ...cells]),
    )
  const spare = Math.max(0, width - (withNames(MIN_NAME_WIDTH)[0]?.length ?? 0))
  const head = [title, `all: ${formatTraffic(view.traffic)}`, ...formatMissing(view.missing)]
  return [...head, '', ...withNames(MIN_NAME_WIDTH + spare)].slice(0, height).join('\n')
}
