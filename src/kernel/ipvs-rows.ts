/**
 * How observed services cross the seam: as JSON in which a destination is a row, since there may be very many and
 * they are read several times a second.
 */
import type { Ip } from '../model/ip.ts'
import type {
  IpvsForwarding,
  IpvsService,
  ObservedIpvsDestination,
  ObservedIpvsService,
} from './ipvs.ts'

/** `ObservedDestination` of `native/kernel/src/ipvs/service.rs`, in its order. */
type Row = readonly [
  address: Ip,
  port: number,
  forwarding: IpvsForwarding,
  weight: number,
  upperThreshold: number,
  lowerThreshold: number,
  activeConnections: number,
  inactiveConnections: number,
  persistentConnections: number,
  connections: number,
  incomingPackets: number,
  outgoingPackets: number,
  incomingBytes: number,
  outgoingBytes: number,
]

/** Reads a few services at a time: changes and the event loop get their turn in between. */
export async function readServices(native: {
  ipvsServices(): Promise<readonly string[]>
  ipvsDestinations(services: string): Promise<string>
}): Promise<readonly ObservedIpvsService[]> {
  const read: ObservedIpvsService[] = []
  for (const text of await native.ipvsServices()) {
    const rows = JSON.parse(await native.ipvsDestinations(text)) as Row[][]
    for (const [at, service] of (JSON.parse(text) as IpvsService[]).entries()) {
      read.push({ destinations: rows[at]?.map(destinationOf) ?? [], ...service })
    }
  }
  return read
}

/** By position, which is twice as fast as taking the row apart. */
function destinationOf(row: Row): ObservedIpvsDestination {
  return {
    address: row[0],
    port: row[1],
    forwarding: row[2],
    weight: row[3],
    upperThreshold: row[4],
    lowerThreshold: row[5],
    activeConnections: row[6],
    inactiveConnections: row[7],
    persistentConnections: row[8],
    statistics: {
      connections: row[9],
      incomingPackets: row[10],
      outgoingPackets: row[11],
      incomingBytes: row[12],
      outgoingBytes: row[13],
    },
  }
}
