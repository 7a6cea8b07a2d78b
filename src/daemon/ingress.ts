/** Collects what the ingress component needs from the others. */
import { listOwnPorts } from '../config/addresses.ts'
import type { DaemonConfig } from '../config/config.ts'
import type { Discovery } from '../discovery/discovery.ts'
import { mappingAddressOf } from '../model/attachment.ts'
import type { PortUse } from '../model/ingress.ts'
import type { Networking } from './overlay.ts'

/** Lists the host's ports that are in use even without a listening socket. */
export function listPortUses(
  config: DaemonConfig,
  { docker }: Discovery,
  { overlay }: Networking,
): readonly PortUse[] {
  const own = listOwnPorts(config)
  const attachments = [...(overlay?.addresses.attachments.snapshot.rows.values() ?? [])]
  return [
    ...(['tcp', 'udp'] as const).flatMap((protocol) =>
      own[protocol].map((port) => ({ protocol, port, owner: 'navstar' })),
    ),
    ...docker.mirrors.flatMap(({ hostPorts }) => hostPorts),
    ...attachments.flatMap(({ portMappings }) =>
      portMappings.map((mapping) => ({
        protocol: mapping.protocol,
        port: mapping.hostPort,
        address: mappingAddressOf(mapping),
        owner: 'a port mapping',
      })),
    ),
  ]
}
