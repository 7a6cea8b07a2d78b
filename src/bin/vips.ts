import { systemClock } from '../base/clock.ts'
import type { Problem } from '../base/error.ts'
import type { VipsView, VipView } from '../daemon/vip-resources.ts'
import { showServices } from './cluster/services.ts'
import { adminOf, askDaemon, type Command, type Given, refuseUsage } from './command.ts'
import { printable } from './printable.ts'
import { CLUSTER_FLAG, endWithReader, NODE_FLAG, pathOf, READING_FLAGS, show } from './reading.ts'
import { showVip } from './show-vip.ts'
import { eventText, watchVips } from './watch-vips.ts'

/** `navstar vips`: what the running daemon serves. */
export const vipsCommand: Command = {
  name: 'vips',
  summary: 'List the VIPs of this node; with --cluster, all services with health and traffic',
  description: [
    'Asks the running daemon. Exits with 1 if a VIP is not served correctly. With --watch it prints',
    'the current VIPs and then each change until interrupted: + added, - removed, ~ changed.',
    '',
    'vips show NAME shows which backends of a VIP are in, out or draining, why and since when, and',
    'their kernel counters. NAME is web, web.marathon, the full name, or an address.',
    '',
    'vips --cluster [WORD] lists services, the worst first, and exits with 1 if one is not healthy. WORD is',
    'part of a name, or the address of a VIP, backend or host. navstar backends --help explains the columns.',
  ].join('\n'),
  operands: ['', 'WORD', 'show NAME'],
  flags: [
    { ...CLUSTER_FLAG, forms: ['', 'WORD'] },
    { ...NODE_FLAG, forms: [''] },
    ...READING_FLAGS,
  ],
  run,
}

async function run(given: Given): Promise<number> {
  const [word, name] = given.operands
  if (name !== undefined) return showVip(given, name)
  if (given.switches.has('cluster')) return showServices(given, word)
  if (word !== undefined)
    return refuseUsage('Use navstar vips show NAME, or navstar vips --cluster WORD.')
  const ask = () => askDaemon<VipsView>(given, pathOf('vips', { node: given.values['node'] }))
  if (given.switches.has('watch')) return watch(given, ask)
  const isWell = ({ vips }: VipsView) => vips.every(({ state }) => state === 'served')
  return show(given, { ask, textOf: vipsText, isWell })
}

/** Prints changes until the process is interrupted. */
async function watch(given: Given, ask: () => Promise<VipsView>): Promise<number> {
  await adminOf(given) // a wrong configuration is not waited out
  endWithReader()
  for await (const event of watchVips(ask, systemClock)) {
    console.log(printable(given.switches.has('json') ? JSON.stringify(event) : eventText(event)))
  }
  return 0
}

/** The VIPs as text, a line each and one per backend. */
function vipsText({ plane, isComplete, vips, problems }: VipsView): string {
  const note = isComplete
    ? ''
    : ' (still learning: a source of tasks or the cluster has not answered yet)'
  const head = `${vips.length} VIPs on plane ${plane}${note}`
  return [head, ...vips.flatMap(vipLines), ...problems.map(problemLine)].join('\n')
}

function vipLines({ backends, error, ...vip }: VipView): string[] {
  const { name, protocol, address, state, isFormer } = vip
  const former = isFormer ? ' (its former address)' : ''
  const reason = error === undefined ? '' : `: ${error.message}`
  const head = `${protocol} ${address}  ${name ?? '(no name)'}  ${state}${former}${reason}`
  const none = backends.some(({ weight }) => weight > 0)
    ? []
    : ['  no active backend: connections are rejected']
  return [head, ...none, ...backends.map((backend) => `  ${backend.address}  ${backend.state}`)]
}

function problemLine({ code, message, hint }: Problem): string {
  return `problem ${code}: ${message}\n  hint: ${hint}`
}
