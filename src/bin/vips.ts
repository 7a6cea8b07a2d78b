import { fetchAdmin } from '../admin/client.ts'
import { systemClock } from '../base/clock.ts'
import type { Problem } from '../base/error.ts'
import type { VipsView, VipView } from '../daemon/vip-resources.ts'
import { ADMIN_FLAGS, adminOf, askDaemon, type Command, type Given, print } from './command.ts'
import { showVip } from './show-vip.ts'
import { eventText, watchVips } from './watch-vips.ts'

/** `navstar vips`: what the running daemon serves. */
export const vipsCommand: Command = {
  name: 'vips',
  summary: 'List the VIPs of this node, their backends and their state',
  description: [
    'Asks the running daemon. Exits with 1 when a VIP is not served as it should be. With --watch it',
    'prints what there is and then each change, until it is interrupted: + came, - went, ~ changed.',
    '',
    'vips show NAME shows of one VIP which backends are in, out or draining, why and since when, and what',
    'the kernel counted of each. NAME is web, web.marathon, the whole name, or an address.',
  ].join('\n'),
  operands: ['', 'show NAME'],
  flags: [
    { name: 'watch', help: 'Print changes as they come; with --json an object per line' },
    ...ADMIN_FLAGS,
  ],
  run,
}

async function run(given: Given): Promise<number> {
  const [, name] = given.operands
  if (name !== undefined) return showVip(given, name)
  if (given.switches.has('watch')) return watch(given)
  const view = await askDaemon<VipsView>(given, 'vips')
  print(given, view, vipsText)
  return view.vips.every(({ state }) => state === 'served') ? 0 : 1
}

/** Prints changes until the process is interrupted. */
async function watch(given: Given): Promise<number> {
  const listen = await adminOf(given)
  const ask = () => fetchAdmin<VipsView>(listen, '/v1/navstar/vips')
  for await (const event of watchVips(ask, systemClock)) {
    console.log(given.switches.has('json') ? JSON.stringify(event) : eventText(event))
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
