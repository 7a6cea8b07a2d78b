import { existsSync } from 'node:fs'
import { mkdir, rm } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { dirname } from 'node:path'
import { text } from 'node:stream/consumers'
import * as v from 'valibot'
import { fallBack } from '../base/errors.ts'
import { COMMAND_FAILED, execCommand } from '../base/exec.ts'
import { readOptionalFile, replaceFile } from '../base/files.ts'
import { openResponse } from '../base/http.ts'
import { parsedString, parseJson } from '../base/schema.ts'
import { DCOS_LINKS } from '../kernel/host-links.ts'
import { connectTrusted, findListeners } from '../kernel/listeners.ts'
import { readSentPacketCounts } from '../kernel/procfs.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import type { Protocol } from '../model/port.ts'

export const DCOS_NET_PORTS = { gossip: 62501, api: 62080 } as const

const UNIT_DIRECTORY = '/etc/systemd/system'
const UNIT = 'dcos-net.service'
const DNS_CONFIG_PATH = '/opt/mesosphere/etc/dcos-dns.json'
const DETECTION_TIMEOUT_MS = 2000
const READ_TIMEOUT_MS = 30_000

/**
 * Returns the evidence that dcos-net runs or is about to, or undefined if there is none. Only root can
 * produce such evidence, so a local user cannot keep navstar from serving.
 */
export async function detectDcosNet(): Promise<string | undefined> {
  // At boot, and for five seconds after each crash, only the unit exists.
  if (await isUnitEnabled()) return `${UNIT} is enabled`
  if (await isRootListening(DCOS_NET_PORTS.api)) {
    const readStatusCode = (path: string) =>
      request(path, DETECTION_TIMEOUT_MS).then(
        (response) => response.destroy().statusCode,
        () => undefined,
      )
    const access = await readStatusCode('/v1/navstar/access')
    if (access === 200) return undefined
    // A busy navstar can miss the first request and answer the second.
    if (access !== undefined && (await readStatusCode('/v1/vips')) === 200)
      return `it answers on port ${DCOS_NET_PORTS.api}`
  }
  // Its API may be disabled or hung.
  if (hasVipLink() && (await isRootListening(DCOS_NET_PORTS.gossip)))
    return `the link ${DCOS_LINKS.vips} exists and port ${DCOS_NET_PORTS.gossip} is in use`
  return undefined
}

export function hasVipLink(): boolean {
  return readSentPacketCounts().has(DCOS_LINKS.vips)
}

async function isRootListening(port: number): Promise<boolean> {
  return (await findListeners('tcp', port)).some(({ uid }) => uid === 0)
}

/** True if the drop-in of {@link stopDcosNet} exists. Operators also copy it to new nodes. */
export function isUnitReplaced(): boolean {
  return existsSync(dropInPathOf(UNIT))
}

/** A masked unit reads as empty. */
async function isUnitEnabled(): Promise<boolean> {
  if (!existsSync(`${UNIT_DIRECTORY}/dcos.target.wants/${UNIT}`)) return false
  return !isUnitReplaced() && (await readOptionalFile(`${UNIT_DIRECTORY}/${UNIT}`)) !== ''
}

async function request(path: string, timeoutMs: number): Promise<IncomingMessage> {
  const server = { host: '127.0.0.1', port: DCOS_NET_PORTS.api, connectTimeoutMs: timeoutMs }
  const socket = await connectTrusted(server)
  const options = { createConnection: () => socket, signal: AbortSignal.timeout(timeoutMs) }
  return openResponse(new URL(`http://${server.host}:${server.port}${path}`), options)
}

async function readList<Item>(path: string, item: v.GenericSchema<unknown, Item>): Promise<Item[]> {
  const response = await request(path, READ_TIMEOUT_MS)
  const list = parseJson(v.array(item), await text(response))
  if (response.statusCode === 200 && list !== undefined) return list
  throw new Error(`unexpected response with status ${response.statusCode}`)
}

const ipSchema = parsedString(parseIp)

/** An entry of `/v1/vips`. It also lists unhealthy backends, and those of agents that are long gone. */
export interface DcosNetVip {
  /** The DNS name or address, a colon and the port. An IPv6 address has no brackets. */
  readonly vip: string
  readonly protocol: Protocol
  readonly backend: readonly { readonly ip: Ip; readonly port: number }[]
}

/** An entry of `/v1/records`. `host` is an address, or `target:port` for an SRV record. */
export interface DcosNetRecord {
  readonly name: string
  readonly rtype: string
  readonly host: string
}

/** @throws Error if dcos-net does not answer, or sends something else */
export function readDcosNetVips(): Promise<readonly DcosNetVip[]> {
  const backend = v.array(v.object({ ip: ipSchema, port: v.number() }))
  return readList(
    '/v1/vips',
    v.object({ vip: v.string(), protocol: v.picklist(['tcp', 'udp']), backend }),
  )
}

/** @throws Error as {@link readDcosNetVips} */
export function readDcosNetRecords(): Promise<readonly DcosNetRecord[]> {
  return readList(
    '/v1/records',
    v.object({ name: v.string(), rtype: v.string(), host: v.string() }),
  )
}

/** Lists every node that was ever in the cluster. @throws Error as {@link readDcosNetVips} */
export async function readDcosNetNodes(): Promise<readonly Ip[]> {
  const nodes = await readList('/v1/nodes', v.object({ private_ip: ipSchema }))
  return nodes.map((node) => node.private_ip)
}

const dnsConfigSchema = v.object({
  upstream_resolvers: v.optional(v.array(v.string()), []),
  forward_zones: v.optional(v.record(v.string(), v.array(v.string())), {}),
})

/** Returns the upstream servers of dcos-net by domain, with `.` for the default ones. */
export async function readDcosNetUpstreams(): Promise<Readonly<Record<string, readonly string[]>>> {
  const config = parseJson(dnsConfigSchema, (await readOptionalFile(DNS_CONFIG_PATH)) ?? '')
  return { '.': config?.upstream_resolvers ?? [], ...config?.forward_zones }
}

/**
 * The command that each unit runs in place of its program. DC/OS rewrites its unit files on an upgrade
 * and reports a masked unit as unhealthy, so drop-ins are used. Bridge-mode tasks depend on the rule
 * that dcos-net's unit adds at each boot, because Docker drops forwarded packets by default.
 */
const REPLACEMENTS: Readonly<Record<string, string>> = {
  'dcos-net-watchdog.service': '/bin/true',
  [UNIT]: `-/bin/sh -c 'PATH=/usr/sbin:/sbin:$$PATH; iptables --wait -C FORWARD -j ACCEPT || iptables --wait -A FORWARD -j ACCEPT'`,
}

function dropInPathOf(unit: string): string {
  return `${UNIT_DIRECTORY}/${unit}.d/navstar.conf`
}

/**
 * Stops dcos-net and its watchdog, also across reboots. Does nothing if systemd does not have them.
 *
 * @throws Error from systemctl or the file system
 */
export async function stopDcosNet(): Promise<void> {
  for (const [unit, command] of Object.entries(REPLACEMENTS)) {
    const state = await execCommand('systemctl', ['show', '--property=LoadState', unit]).catch(
      fallBack('', ...COMMAND_FAILED),
    )
    if (!state.includes('=loaded')) continue
    const lines = [
      '# navstar has replaced this service. `navstar migrate undo` removes this file.',
      ...['[Service]', 'Type=oneshot', 'RemainAfterExit=yes', 'Restart=no'],
      ...['ExecStartPre=', 'ExecStart=', `ExecStart=${command}`],
    ]
    await mkdir(dirname(dropInPathOf(unit)), { recursive: true })
    await replaceFile(dropInPathOf(unit), `${lines.join('\n')}\n`, 0o644)
    await restartUnit(unit)
  }
}

/** Reverses {@link stopDcosNet}. @throws Error from systemctl or the file system */
export async function startDcosNet(): Promise<void> {
  for (const unit of Object.keys(REPLACEMENTS).toReversed()) {
    if (!existsSync(dropInPathOf(unit))) continue
    await rm(dropInPathOf(unit))
    await restartUnit(unit)
  }
}

async function restartUnit(unit: string): Promise<void> {
  await execCommand('systemctl', ['daemon-reload'])
  await execCommand('systemctl', ['restart', unit])
}
