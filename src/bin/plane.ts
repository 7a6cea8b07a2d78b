import type { PlaneView } from '../daemon/plane-resources.ts'
import type { PlaneSwitched } from '../l4lb/l4lb.ts'
import { ADMIN_FLAGS, askDaemon, type Command, type Given, print } from './command.ts'
import { show, WATCH_FLAG } from './reading.ts'

/** `navstar plane`: what serves VIPs here, and a change of it. */
export const planeCommand: Command = {
  name: 'plane',
  summary: 'Show which data plane serves VIPs and why, or switch to another one',
  description: [
    'Asks the running daemon, which tries every plane.',
    '',
    'plane switch KIND switches to ebpf, nftables or ipvs without interrupting open or new connections.',
    'If the new plane fails, the previous one stays active and the command exits with 1. The choice',
    'persists across restarts as long as --plane is auto. KIND auto clears the saved choice and picks',
    'the first plane that works.',
  ].join('\n'),
  operands: ['', 'switch KIND'],
  flags: [{ ...WATCH_FLAG, forms: [''] }, ...ADMIN_FLAGS],
  run,
}

/** Tens of thousands of VIPs are written and read again. */
const SWITCH_TIMEOUT_MS = 120_000

async function run(given: Given): Promise<number> {
  const [, kind] = given.operands
  if (kind !== undefined) {
    const options = { body: { kind }, timeoutMs: SWITCH_TIMEOUT_MS }
    print(given, await askDaemon<PlaneSwitched>(given, 'plane/switch', options), switchedText)
    return 0
  }
  return show(given, { ask: () => askDaemon<PlaneView>(given, 'plane'), textOf: planeText })
}

/** What a switch did, as text. */
function switchedText({ kind, before, note }: PlaneSwitched): string {
  const done =
    kind === before
      ? `plane ${kind} serves already`
      : `plane ${kind} serves now instead of ${before}; open connections go on`
  return note === undefined ? done : `${done}\nnote: ${note}`
}

/** The planes as text. */
function planeText({ kind, why, note, planes }: PlaneView): string {
  const head = `plane ${kind}: ${why}`
  const notes = note === undefined ? [] : [`note: ${note}`]
  return [head, ...notes, ...planes.flatMap(planeLines)].join('\n')
}

const STATES: Readonly<Record<string, string>> = {
  serves: 'serves',
  usable: 'works, not chosen',
  unusable: 'does not work',
}

function planeLines({ kind, state, isRetired, reason, lacks }: PlaneView['planes'][number]) {
  const retired = isRetired ? '; takes no new connections, open ones go on' : ''
  return [
    `${kind}: ${STATES[state] ?? state}${retired}`,
    `  ${reason}`,
    ...lacks.map((each) => `  lacks: ${each}`),
  ]
}
