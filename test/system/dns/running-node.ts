/**
 * A fixture that runs a real `navstar-dns` and the daemon's supervisor in a temporary directory.
 */

import { Resolver } from 'node:dns/promises'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { onTestFinished } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import type { HealthRegistry } from '../../../src/base/health.ts'
import { Scope } from '../../../src/base/scope.ts'
import { Table } from '../../../src/base/table.ts'
import { DNS_DEFAULTS } from '../../../src/dns/config.ts'
import { type DnsServerStatus, sendControl } from '../../../src/dns/server/client.ts'
import { findDnsServers } from '../../../src/dns/server/process.ts'
import { type DnsServer, superviseDnsServer } from '../../../src/dns/server/supervisor.ts'
import { buildZones } from '../../../src/dns/zones/zones.ts'
import { testContext, testDirectory } from '../../context.ts'

export const ZONE = 'l4lb.thisdcos.directory'

/** The server has already been started, or has failed to start, when this wait begins. */
const START_TIMEOUT_MS = 5_000

/** Port 0 lets the kernel choose a free port. */
const LISTEN: readonly string[] = ['127.0.0.1:0']

/** Returns the entries for the given A records and for all zones. */
export function entriesOf(
  names: Readonly<Record<string, readonly string[]>>,
): Map<string, CacheEntry> {
  const records = Object.entries(names).map(([name, addresses]): CacheEntry => {
    const data = addresses.map((address) =>
      Buffer.from(address.split('.').map(Number)).toString('base64'),
    )
    return { table: 'record', key: `${name}.${ZONE} A`, value: `5 ${data.join(',')}` }
  })
  const all = [...buildZones(true, true), ...records]
  return new Map(all.map((entry) => [`${entry.table} ${entry.key}`, entry]))
}

/** The supervisor of one simulated daemon run. */
interface RunningDaemon {
  readonly health: HealthRegistry
  readonly dns: DnsServer
  readonly table: Table<string, CacheEntry>
  end(): Promise<void>
}

export interface RunningNode {
  readonly daemon: RunningDaemon
  /**
   * Starts another supervisor on the same state directory, by default on a free port of 127.0.0.1.
   */
  start(known: Map<string, CacheEntry>, listen?: readonly string[]): Promise<RunningDaemon>
  status(): Promise<DnsServerStatus>
  /** The host's resolv.conf, which does not exist at first. */
  readonly resolvConfPath: string
  /** The server's state directory. */
  readonly directory: string
  /** The server's listen address, e.g. `127.0.0.1:40123`. */
  readonly address: string
  /** A client for that address that does not retry. */
  readonly resolver: Resolver
}

/**
 * Starts a supervisor and its server, which forwards to `upstream` and stops when the test ends.
 */
export async function startNode(
  names: Map<string, CacheEntry>,
  upstream = '127.0.0.1:9',
  domain?: string,
): Promise<RunningNode> {
  const directory = testDirectory()
  const resolvConfPath = join(directory, 'resolv.conf')
  const status = () => sendControl<DnsServerStatus>(join(directory, 'dns'), 'status')
  const start = async (known: Map<string, CacheEntry>, listen = LISTEN) => {
    const scope = new Scope((error) => {
      throw error
    })
    onTestFinished(() => scope.close())
    const table = new Table<string, CacheEntry>()
    table.replace(known)
    const options = {
      ...DNS_DEFAULTS,
      listen,
      resolvConfPath,
      ...(domain && { domain }),
      upstreams: [{ server: upstream, below: '.' }],
    }
    const ctx = { ...testContext(systemClock), scope, stateDirectory: directory }
    const dns = await superviseDnsServer(ctx, options, { zoneEntries: table })
    return { dns, table, health: ctx.health, end: () => scope.close() }
  }
  // Runs last, when no daemon would start another. A server that was just killed cannot be asked
  // for its pid.
  onTestFinished(async () => {
    for await (const { remove } of findDnsServers(join(directory, 'dns'), systemClock))
      await remove()
  })
  const daemon = await start(names)
  const address = await listening(daemon.dns, join(directory, 'dns/dns.log'))
  const resolver = new Resolver({ timeout: 2000, tries: 1 })
  resolver.setServers([address])
  return {
    daemon,
    start,
    status,
    address,
    resolver,
    resolvConfPath,
    directory: join(directory, 'dns'),
  }
}

/** The product restarts the server itself, so it is not supervised here. */
async function listening(dns: DnsServer, logPath: string): Promise<string> {
  const deadlineMs = performance.now() + START_TIMEOUT_MS
  while (performance.now() < deadlineMs) {
    const [listener] = (await dns.inspect()).addresses
    if (listener?.state === 'listening') return listener.address
    await sleep(5)
  }
  const log = await readFile(logPath, 'utf8').catch(() => '')
  throw new Error(`navstar-dns is not listening: ${JSON.stringify(dns.status)}\n${log}`)
}
