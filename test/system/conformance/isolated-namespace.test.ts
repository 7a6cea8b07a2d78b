import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { withHealth } from '../../../src/base/health.ts'
import { createLog } from '../../../src/base/log.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { Table } from '../../../src/base/table.ts'
import { IsolatedBalancer } from '../../../src/l4lb/balancer/isolated-namespaces.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../../src/model/vip.ts'
import { ADDRESSES } from './network.ts'
import { RANGES } from './open-dataplane.ts'
import { WAIT_TIMEOUT_MS } from './patience.ts'
import { type DataplaneFixture, service, tcp } from './rig.ts'
import { useDataplaneFixture } from './use-rig.ts'

const WEB = tcp('11.8.0.1', 80)
const WEB6 = tcp('fd01:c::801', 80)

const KINDS = ['nftables', 'ipvs'] as const

describe.each(KINDS)('the %s dataplane in a container without a route to its host', (kind) => {
  const fixture = useDataplaneFixture({ kind }, async (opened) => {
    await opened.serve('c1', 8080)
    for (const family of ['-4', '-6']) {
      await execCommand('ip', [
        family,
        '-n',
        opened.sandbox.namespace('c2'),
        'route',
        'delete',
        'default',
      ])
    }
  })
  let directory: string
  let services: Table<ServiceKey, Service>
  let namespaces: IsolatedBalancer
  let running: Promise<void>
  let ending: AbortController

  beforeEach(async () => {
    ending = new AbortController()
    directory = await mkdtemp(join(tmpdir(), 'navstar-namespaces-'))
    services = new Table()
    namespaces = new IsolatedBalancer(
      withHealth({ clock: systemClock, random: systemRandom, log: createLog('warn') }),
      { namespaceDirectory: directory, ranges: RANGES },
      { services, dataplane: { kind } },
    )
    running = namespaces.run(ending.signal)
  })
  afterEach(async () => {
    ending.abort()
    await running
    await namespaces.close()
    await rm(directory, { recursive: true })
  })

  it('serves VIPs inside the namespace while a file refers to it', async () => {
    const web = service('tcp', [WEB.address, 80], [[ADDRESSES.c1[4], 8080]])
    const web6 = service('tcp', [WEB6.address, 80], [[ADDRESSES.c1[6], 8080]])
    await fixture().put(web, web6)
    services.replace(new Map([web, web6].map((each) => [serviceKeyOf(each), each])))
    expect(await answerTo(fixture())).toBe('ENETUNREACH')

    await writeFile(join(directory, 'c2'), `${fixture().sandbox.namespacePath('c2')}\n`)
    await expect.poll(() => answerTo(fixture()), { timeout: WAIT_TIMEOUT_MS }).toBe('c1:8080')
    expect((await fixture().at('outsider').visit(WEB6)).exchange?.server).toBe('c1:8080')

    services.replace(new Map())
    await expect.poll(() => answerTo(fixture()), { timeout: WAIT_TIMEOUT_MS }).toBe('ECONNREFUSED')

    expect(namespaces.count).toBe(1)
    await rm(join(directory, 'c2'))
    await expect.poll(() => namespaces.count, { timeout: WAIT_TIMEOUT_MS }).toBe(0)
  })
})

async function answerTo(fixture: DataplaneFixture): Promise<string | undefined> {
  const { exchange, error } = await fixture.at('outsider').visit(WEB)
  return exchange?.server ?? error
}
