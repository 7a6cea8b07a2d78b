/**
 * Sends forged packets from one network namespace and reports which of them arrive in another.
 * Python provides the raw sockets that Node lacks.
 *
 * The last probe must be one that arrives, because it ends the wait. All probes are sent from one
 * CPU, so the kernel processes them in order.
 */
import { execCommand } from '../../../src/base/exec.ts'

/** A UDP datagram. `source` need not be an address of the sending namespace. */
export interface DatagramProbe {
  /** The path of the sender's namespace. */
  readonly from: string
  readonly to: readonly [address: string, port: number]
  readonly source?: readonly [address: string, port: number]
  /** Bytes in hexadecimal that precede the probe's name in the payload. */
  readonly prefix?: string
}

const PRELUDE = `
import ctypes, json, os, socket, sys
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
def open_socket(namespace, *kind):
    assert ctypes.CDLL(None).setns(os.open(namespace, os.O_RDONLY), 0) == 0
    return socket.socket(*kind)
receiver, where, probes = json.load(sys.stdin)
arrived, last = [], list(probes)[-1]
`

const DATAGRAMS = `${PRELUDE}
listener = open_socket(receiver, socket.AF_INET6, socket.SOCK_DGRAM)
listener.bind(('::', where))
listener.settimeout(15)
for name, probe in probes.items():
    is_ipv6 = ':' in probe['to'][0]
    with open_socket(probe['from'], socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        if 'source' in probe: sender.bind(tuple(probe['source']))
        try: sender.sendto(bytes.fromhex(probe.get('prefix', '')) + name.encode(), tuple(probe['to']))
        except PermissionError: pass
while last not in arrived: arrived.append(listener.recv(999).decode())
print(json.dumps(arrived))
`

const FRAMES = `${PRELUDE}
listener = open_socket(receiver, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
listener.settimeout(15)
sender = open_socket(where, socket.AF_PACKET, socket.SOCK_RAW)
sender.bind(('eth0', 0))
for frame in probes.values(): sender.send(bytes.fromhex(frame))
while last not in arrived:
    frame = listener.recv(9999).hex()
    # The kernel removes a VLAN tag before it delivers the frame.
    arrived += [name for name, sent in probes.items() if frame in (sent, sent[:24] + sent[32:]) and name not in arrived]
# A forged frame that port security corrects arrives early, as a genuine one.
print(json.dumps([name for name in probes if name in arrived]))
`

/** Returns the names of the datagrams that arrive at a UDP port in the namespace `receiver`. */
export function findArrivingDatagrams(
  receiver: string,
  port: number,
  probes: Readonly<Record<string, DatagramProbe>>,
): Promise<string[]> {
  return runPython(DATAGRAMS, [receiver, port, probes])
}

/** Sends Ethernet frames, given in hexadecimal, on `eth0`. Returns the names of those that arrive. */
export function findArrivingFrames(
  sender: string,
  receiver: string,
  frames: Readonly<Record<string, string>>,
): Promise<string[]> {
  return runPython(FRAMES, [receiver, sender, frames])
}

async function runPython(script: string, input: unknown): Promise<string[]> {
  return JSON.parse(await execCommand('python3', ['-c', script], JSON.stringify(input)))
}

/** Builds an IPv4 header with its checksum. Addresses and the result are hexadecimal. */
export function buildIpv4Header(source: string, destination: string, udpBytes: number): string {
  const header = Buffer.from(`450000000000000040110000${source}${destination}`, 'hex')
  header.writeUInt16BE(header.length + udpBytes, 2)
  let sum = 0
  for (let offset = 0; offset < header.length; offset += 2) sum += header.readUInt16BE(offset)
  header.writeUInt16BE(0xffff - (sum % 0xffff), 10)
  return header.toString('hex')
}
