/** `navstar networks explain` shows whether overlay policy lets a packet pass, and which rule matches. */
import type { PacketView } from '../../api/routes/explain-packet.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { parseIp } from '../../model/ip.ts'
import {
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printUsageError,
} from '../command.ts'
import { runViewCommand, VIEW_FLAGS } from '../watch.ts'

export const packetCommand: CliCommand = {
  name: 'networks explain',
  summary: 'Show whether a packet passes between two addresses, without sending one',
  description: [
    'Shows the network, node and container of each address, and what applies: isolation, an allowed pair,',
    'masquerade, a port map or a VIP. Give a port to include this node’s VIPs and port maps. Run it on the',
    'source node. Exits with 1 if the packet would not get through.',
    '',
    '  navstar networks explain 9.0.1.2 9.1.3.4',
    '  navstar networks explain 9.0.1.2 11.0.0.1:80 --udp',
  ].join('\n'),
  operands: ['FROM TO[:PORT]'],
  flags: [{ name: 'udp', help: 'Explain a UDP packet instead of TCP' }, ...VIEW_FLAGS],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const [fromText = '', toText = ''] = args.operands
  const from = parseIp(fromText)
  const to = parseEndpoint(toText, 0)
  if (from === undefined || to === undefined) {
    return printUsageError(
      'navstar networks explain takes two addresses. See navstar networks explain --help.',
    )
  }
  const query = new URLSearchParams({
    from,
    to: to.address,
    protocol: args.switches.has('udp') ? 'udp' : 'tcp',
    ...(to.port > 0 && { port: String(to.port) }),
  })
  return runViewCommand(args, {
    fetch: () => callDaemonApi<PacketView>(args, `explain?${query}`),
    format: formatPacket,
    isHealthy: ({ passes }) => passes,
  })
}

/** Formats whether the packet is allowed, followed by one row each for source and destination. */
export function formatPacket(view: PacketView): string {
  const { passes, from, to, reason, by, destinations = [], isInSync } = view
  const rows = [
    ['from', from.address, from.is],
    ['to', to.address, to.is],
    ...destinations.map((each) => ['  or', each.address, `${each.is}: ${verdict(each)}`]),
  ]
  return [
    `${verdict({ passes, reason })}${by === undefined ? '' : `, by ${by}`}`,
    ...alignColumns(rows),
    ...(view.path === undefined ? [] : [view.path]),
    ...(isInSync ? [] : ['The kernel does not have these rules yet: see navstar status.']),
  ].join('\n')
}

function verdict({ passes, reason }: Pick<PacketView, 'passes' | 'reason'>): string {
  return `${passes ? 'passes' : 'does not pass'}: ${reason}`
}
