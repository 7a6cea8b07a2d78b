/**
 * `navstar explain` has two forms. Given a service name, it shows why the service is unhealthy.
 * Given two addresses, it shows whether overlay policy lets a packet pass, and which rule matches.
 */
import type { PacketExplanationView } from '../../api/routes/explain-packet.ts'
import { parseEndpoint } from '../../model/endpoint.ts'
import { parseIp } from '../../model/ip.ts'
import {
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printUsageError,
} from '../command.ts'
import { READ_ONLY_COMMAND_FLAGS, runFetchAndPrintCommand } from '../watch.ts'
import { explainServiceHealth } from './services.ts'

export const explainServiceOrPacketCommand: CliCommand = {
  name: 'explain',
  summary: 'Explain why a service is degraded, or whether a packet passes between two addresses',
  description: [
    'explain NAME shows the health of a service, the likely causes, and which backends are inactive and why.',
    'It exits with 1 unless the service is healthy.',
    '',
    'explain FROM TO shows the network, node and container of each address, and what applies: isolation,',
    'an allowed pair, masquerade, a port map or a VIP. Give a port to include this node’s VIPs and port',
    'maps. Run it on the source node. Exits with 1 if the packet would not get through.',
    '',
    '  navstar explain web',
    '  navstar explain 9.0.1.2 9.1.3.4',
    '  navstar explain 9.0.1.2 11.0.0.1:80',
    '  navstar explain fd01:b::2 [fd01:c::1]:53 --udp',
  ].join('\n'),
  operands: ['NAME', 'FROM TO[:PORT]'],
  flags: [
    { name: 'udp', help: 'Explain a UDP packet instead of TCP', forms: ['FROM TO[:PORT]'] },
    ...READ_ONLY_COMMAND_FLAGS,
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const [fromText = '', toText] = args.operands
  if (toText === undefined) return explainServiceHealth(args)
  const from = parseIp(fromText)
  const to = parseEndpoint(toText, 0)
  if (from === undefined || to === undefined) {
    return printUsageError('navstar explain takes two addresses. See navstar explain --help.')
  }
  const query = new URLSearchParams({
    from,
    to: to.address,
    protocol: args.switches.has('udp') ? 'udp' : 'tcp',
    ...(to.port > 0 && { port: String(to.port) }),
  })
  return runFetchAndPrintCommand(args, {
    fetch: () => callDaemonApi<PacketExplanationView>(args, `explain?${query}`),
    format: formatPacketExplanation,
    isHealthy: ({ passes }) => passes,
  })
}

/** Formats whether the packet is allowed, followed by one row each for source and destination. */
export function formatPacketExplanation(view: PacketExplanationView): string {
  const { passes, from, to, reason, by, destinations = [], isInSync } = view
  const rows = [
    ['from', from.address, from.is],
    ['to', to.address, to.is],
    ...destinations.map((each) => ['  or', each.address, `${each.is}: ${verdict(each)}`]),
  ]
  return [
    `${verdict({ passes, reason })}${by === undefined ? '' : `, by ${by}`}`,
    ...alignColumns(rows),
    ...(isInSync ? [] : ['The kernel does not have these rules yet: see navstar status.']),
  ].join('\n')
}

function verdict({ passes, reason }: Pick<PacketExplanationView, 'passes' | 'reason'>): string {
  return `${passes ? 'passes' : 'does not pass'}: ${reason}`
}
