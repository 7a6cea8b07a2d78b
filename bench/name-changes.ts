/** Measures the latency and CPU cost of a single DNS record change in `navstar-dns`. */

import { join } from 'node:path'
import { Registry } from 'prom-client'
import { systemClock } from '../src/base/clock.ts'
import type { CacheEntry } from '../src/base/entry-cache.ts'
import { withHealth } from '../src/base/health.ts'
import { silentLog } from '../src/base/log.ts'
import { systemRandom } from '../src/base/random.ts'
import { Scope } from '../src/base/scope.ts'
import { Table } from '../src/base/table.ts'
import { DNS_DEFAULTS } from '../src/dns/config.ts'
import { type DnsServerStatus, sendControl } from '../src/dns/server/client.ts'
import { superviseDnsServer } from '../src/dns/server/supervisor.ts'
import { percentile } from '../testbed/load/load-report.ts'
import { nameOf, OWN } from './name-servers.ts'
import { digits } from './numbers.ts'
import { cpuSeconds, rssMib } from './process-usage.ts'
import type { Row } from './table.ts'

const FEW = 100
const MANY = 50_000
const CHANGES = 3000

/** Measures changes in a small and in a large zone. Creates `directory`. */
export async function measureNameChanges(directory: string): Promise<Row[]> {
  const few = await change(join(directory, 'few'), FEW)
  const many = await change(join(directory, 'many'), MANY)
  const subject = 'navstar-dns'
  const bytes = ((many.mib - few.mib) * 2 ** 20) / (MANY - FEW)
  return [
    {
      measure: `one of ${MANY} names changes, ms`,
      subject,
      target: 'as with few',
      value: `p50 ${digits(many.medianMs)}`,
      baseline: `with ${FEW} names: ${digits(few.medianMs)}`,
      ratio: (many.medianMs / few.medianMs).toFixed(2),
    },
    {
      measure: 'the same, µs of its processor time',
      subject,
      value: digits(many.cpuUs),
      baseline: `with ${FEW} names: ${digits(few.cpuUs)}`,
      ratio: (many.cpuUs / few.cpuUs).toFixed(2),
    },
    { measure: `bytes per name, of ${MANY}`, subject, value: digits(bytes) },
  ]
}

interface Changed {
  readonly medianMs: number
  readonly cpuUs: number
  readonly mib: number
}

async function change(stateDirectory: string, count: number): Promise<Changed> {
  const scope = new Scope((error) => {
    throw error
  })
  const names = new Table<string, CacheEntry>()
  names.replace(new Map(Array.from({ length: count }, (_, index) => rowOf(index, 0))))
  const options = { ...DNS_DEFAULTS, listen: ['127.0.0.1:0'] }
  const ctx = withHealth({
    clock: systemClock,
    random: systemRandom,
    log: silentLog,
    scope,
    stateDirectory,
    registry: new Registry(),
  })
  const dns = await superviseDnsServer(ctx, options, { zoneEntries: names })
  const { pid } = await sendControl<DnsServerStatus>(join(stateDirectory, 'dns'), 'status')
  try {
    const mib = await rssMib(pid)
    const before = await cpuSeconds(pid)
    const times: number[] = []
    for (let round = 1; round <= CHANGES; round++) {
      const startMs = performance.now()
      names.update([rowOf((round * 7) % count, round)])
      while (!dns.status.isInSync) await new Promise(setImmediate)
      times.push(performance.now() - startMs)
    }
    const cpuUs = (((await cpuSeconds(pid)) - before) * 1e6) / CHANGES
    return { medianMs: percentile(times, 0.5), cpuUs, mib }
  } finally {
    await scope.close()
    process.kill(pid)
  }
}

function rowOf(index: number, version: number): [string, CacheEntry] {
  const key = `${nameOf(index)[0]}.${OWN} A`
  const address = Buffer.from([11, version & 255, index >> 8, index & 255]).toString('base64')
  return [`record ${key}`, { table: 'record', key, value: `5 ${address}` }]
}
