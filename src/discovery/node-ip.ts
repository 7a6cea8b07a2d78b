/**
 * Determines the node IP. In order of precedence, it is the configured address, the address of the
 * Mesos agent, or the source address of the route to a seed. A cluster node saves the last of these
 * and keeps it while it has no route, so that its containers work before the network is up.
 */

import { execFile } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { promisify } from 'node:util'
import { NavstarError } from '../base/errors.ts'
import { runLoop } from '../base/health.ts'
import { readOwnAddresses } from '../base/net.ts'
import { parsedString } from '../base/schema.ts'
import { openStateFile } from '../base/state-files.ts'
import type { HostLink } from '../kernel/host-links.ts'
import { type Ip, isIpv4, isLoopback, parseIp } from '../model/ip.ts'
import type { NodeIpOptions } from './config.ts'
import type { LocalAgent } from './mesos/mesos.ts'
import type { SourceContext } from './source.ts'

const DETECT_TIMEOUT_MS = 10_000
const POLL_INTERVAL_MS = 1000

/** Documentation addresses (RFC 5737, RFC 3849), which only a default route matches. */
const PROBE_DESTINATIONS = ['203.0.113.1', '2001:db8::1'] as Ip[]

interface NodeIpInputs {
  readonly mesos: Pick<LocalAgent, 'agentIp' | 'tasks'>
  readonly readLinks: () => Promise<readonly HostLink[]>
  readonly onPoll: () => void
}

/**
 * Returns a function that gives this node's current IP address. Unless an address is configured, it
 * is detected again every second, and `onPoll` is called after each detection.
 */
export async function watchNodeIp(
  ctx: SourceContext,
  { configured, gossip, isStandalone, resolverAddresses }: NodeIpOptions,
  { mesos, readLinks, onPoll }: NodeIpInputs,
): Promise<() => Ip | undefined> {
  if (configured !== undefined) return () => configured
  const file = openStateFile(ctx, 'node-ip.json', parsedString(parseIp))
  let address = file.take()
  const detect = async (): Promise<void> => {
    const found = await findSourceAddress(gossip)
    if (isStandalone) address = found ?? findLocalAddress(await readLinks(), resolverAddresses)
    else if (found !== undefined && found !== address) {
      address = found
      await file.save(found)
    }
  }
  await detect()
  const loop = {
    code: 'HOST_READ_FAILED',
    subject: 'node IP',
    pause: POLL_INTERVAL_MS,
    isDeferred: true,
  } as const
  runLoop(ctx, loop, async () => {
    if (mesos.agentIp() === undefined) await detect()
    onPoll()
  })
  // The Mesos agent's address takes precedence. A locally detected address is therefore used only
  // after the first poll of the agent has finished.
  return () => mesos.agentIp() ?? (mesos.tasks.snapshot.isComplete ? address : undefined)
}

/** Returns the first IPv4 address of this host that navstar has not added, or else 127.0.0.1. */
function findLocalAddress(links: readonly HostLink[], excluded: readonly Ip[]): Ip | undefined {
  const first = links
    .filter(({ role, isUp, isLoopback }) => isUp && !isLoopback && role !== 'overlay')
    .flatMap(({ addresses }) => addresses)
    .find(({ address }) => isIpv4(address) && !excluded.includes(address))
  return first?.address ?? parseIp('127.0.0.1')
}

/**
 * Returns the source address that the kernel selects for the first seed with a route, or else for the
 * default route. A VPN or a modem that takes over the default route therefore changes nothing. It
 * connects a UDP socket, which sends no packet.
 */
export async function findSourceAddress({
  listen,
  seeds,
}: NodeIpOptions['gossip']): Promise<Ip | undefined> {
  const addresses = readOwnAddresses()
  const isOwn = (ip: Ip) => addresses.has(ip)
  const listed = seeds.map(({ address }) => address).filter((address) => !isLoopback(address))
  const own = listed.filter(isOwn)
  for (const destination of [...listed.filter((ip) => !isOwn(ip)), ...own, ...PROBE_DESTINATIONS]) {
    const socket = createSocket(isIpv4(destination) ? 'udp4' : 'udp6')
    try {
      // The kernel would reach a secondary address of this host from the primary one.
      socket.bind(0, listen.address ?? own.find((ip) => ip === destination))
      await once(socket, 'listening')
      socket.connect(9, destination)
      await once(socket, 'connect')
      return parseIp(socket.address().address)
    } catch {
      // Ignore the error. Either the destination has no route, or the listen address
      // belongs to the other family (IPv4 instead of IPv6, or the reverse).
    } finally {
      socket.close()
    }
  }
  return undefined
}

/**
 * Runs the `--ip-detect` executable and parses the first line of its output as the node IP.
 *
 * @throws NavstarError `IP_DETECT_FAILED`
 */
export async function runIpDetect(
  path: string,
  timeoutMs: number = DETECT_TIMEOUT_MS,
): Promise<Ip> {
  const attempt = `run ${path}`
  const run = promisify(execFile)(path, { timeout: timeoutMs, killSignal: 'SIGKILL' })
  const { stdout } = await run.catch((error) => {
    const cause = error.killed ? `it did not end within ${timeoutMs / 1000} seconds` : error
    throw new NavstarError('IP_DETECT_FAILED', { attempt, cause })
  })
  const [line = ''] = stdout.split('\n')
  const address = parseIp(line.trim())
  if (address !== undefined) return address
  const cause = `its first line is '${line}', which is not an IP address`
  throw new NavstarError('IP_DETECT_FAILED', { attempt, cause })
}
