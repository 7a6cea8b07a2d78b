/**
 * Runs `examples/shop` under load while random events happen: `SOAK_MINUTES=60 npm run test:release soak`.
 * `SEED` selects their order. Host 1 has the stateful services, the proxy and a client, and hosts 2 and 3
 * each have a replica of `web`. Orders come from outside, through host 2.
 * Only host 3 reboots, so that a leak on the others accumulates.
 */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, test, vi } from 'vitest'
import { parse, stringify } from 'yaml'
import { SOAK_MINUTES } from '../../../dev/suites.ts'
import { CHECKOUT } from '../../../packaging/tree.ts'
import { seededRandom } from '../../../src/base/random.ts'
import type { ClusterVerdict } from '../../../src/model/cluster-view.ts'
import { Lan, USE_FIREWALLD, USE_RESOLVED, USE_UFW } from '../../../testbed/lan/lan.ts'
import { makeDeb } from '../../../testbed/lan/releases.ts'
import { countDuring } from '../../../testbed/lan/replicas.ts'
import { measureResources, type Resources } from '../../../testbed/lan/resources.ts'
import type { HttpLoad } from '../../../testbed/load/http-main.ts'
import { shuffled } from '../../../testbed/random.ts'
import { requireFeature } from '../../feature.ts'
import { POLL_OPTIONS } from '../systemd/cluster/poll.ts'

const UP = 'cd /root/shop; docker compose --progress quiet up -d'
const PAGES = { name: 'web.shop.navstar.internal', port: 80, perSecond: 30 }
const ORDERS = { name: '10.99.0.2', port: 80, path: '/order', perSecond: 2 }
/** The load and the observation continue for this long after an event, so that its late effects show. */
const AFTERMATH_MS = 10_000
/** The example kills a replica, and with it the requests that it has accepted. */
const MAX_LOST_REQUESTS = 3
/** The tolerated growth of memory, which varies with garbage collection and compiled code. */
const MEMORY_GROWTH = 1.15

interface SoakEvent {
  readonly name: string
  /** A replica is killed or cut off, and may have accepted requests. */
  readonly mayLoseRequests?: true
  /** A host, its daemon or its Docker is down for a while, and the status may report that. */
  readonly mayAlarm?: true
  /** Clients fail, and the event itself checks that the status is red. */
  readonly isOutage?: true
  run(lan: Lan): Promise<unknown>
}

const deploy = (lan: Lan, number: number) =>
  lan.host(number).sh(`${UP} --force-recreate --wait web`)

const EVENTS: readonly SoakEvent[] = [
  {
    name: 'deployment of web',
    mayLoseRequests: true,
    run: (lan) => deploy(lan, 2).then(() => deploy(lan, 3)),
  },
  {
    name: 'deployment of worker',
    run: (lan) => lan.host(1).sh(`${UP} --force-recreate worker`),
  },
  {
    name: 'reload of firewalld',
    run: (lan) => Promise.all([1, 3].map((number) => lan.host(number).sh('firewall-cmd --reload'))),
  },
  // ufw closes all ports while it reloads, so the host seems dead for up to a few seconds.
  {
    name: 'reload of ufw',
    mayLoseRequests: true,
    mayAlarm: true,
    run: (lan) => lan.host(2).sh('ufw reload'),
  },
  {
    name: 'Docker restart',
    mayLoseRequests: true,
    mayAlarm: true,
    run: (lan) => lan.host(2).sh('systemctl restart docker'),
  },
  { name: 'reboot', mayLoseRequests: true, mayAlarm: true, run: (lan) => lan.host(3).reboot() },
  {
    name: 'closed tunnel port',
    isOutage: true,
    run: async (lan) => {
      await lan.router.sh(`nft 'add table bridge cut
        add chain bridge cut tunnel { type filter hook forward priority 0; }
        add rule bridge cut tunnel udp dport 64000 drop'`)
      const readStatus = () => lan.host(1).try('navstar status --cluster')
      await expect.poll(readStatus, POLL_OPTIONS).toMatchObject({ exitCode: 1 })
      await expect
        .poll(() => lan.host(1).try(`curl -sm2 ${PAGES.name}`), POLL_OPTIONS)
        .not.toMatchObject({ exitCode: 0 })
      await lan.router.sh('nft delete table bridge cut')
    },
  },
]

const upgrade = (number: number): SoakEvent => ({
  name: `upgrade of host ${number}`,
  mayAlarm: true,
  run: (lan) => lan.host(number).sh(`setsid --wait dpkg --install '${lan.deb}'`),
})

test('the example application runs through random events, and nothing grows', {
  timeout: (SOAK_MINUTES + 25) * 60_000,
}, async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  const lan = await Lan.start(3)
  // These run in reverse order.
  ctx.onTestFinished(() => lan.close())
  ctx.onTestFinished(() => lan.saveJournals('soak'))
  await startShop(lan)
  const random = seededRandom(Number(process.env['SEED'] ?? 1))
  const endMs = performance.now() + SOAK_MINUTES * 60_000
  let orders = 0
  for (const event of [...shuffled(random, EVENTS), ...[1, 2, 3].map(upgrade)])
    orders += await observe(lan, event)

  const samples = new Map([1, 2].map((number) => [number, [] as Resources[]]))
  let rounds = 1
  for (; performance.now() < endMs; rounds++)
    for (const event of shuffled(random, EVENTS)) {
      orders += await observe(lan, event)
      for (const [number, list] of samples) list.push(await measureResources(lan.host(number)))
    }
  for (const [number, list] of samples) expectLevel(`host ${number}`, list)
  // Each deployment of the worker can lose the order that it has taken from the queue.
  const countOrders = () =>
    lan.host(1).sh(`docker exec shop-db-1 psql -Atc 'select count(*) from orders'`).then(Number)
  await expect.poll(countOrders, POLL_OPTIONS).toBeGreaterThanOrEqual(orders - rounds)
})

/** Installs an earlier version under host firewalls, and starts the example as the guides recommend. */
async function startShop(lan: Lan): Promise<void> {
  const file = parse(await readFile(join(CHECKOUT, 'examples/shop/compose.yaml'), 'utf8'))
  for (const service of Object.values<{ restart: string }>(file.services))
    service.restart = 'always'
  const { proxy, web } = file.services
  proxy.labels = { VIP_0: '/proxy:80', VIP_0_PUBLISH: '80' }
  web.labels.VIP_0_RETRY = '15s'
  web.healthcheck = { test: 'busybox wget -qO- 127.0.0.1', interval: '2s' }
  web.configs.push({ source: 'index', target: '/www/index.html' })
  file.configs.index = { content: 'shop' }

  const deb = await makeDeb(lan.folder, '0.9')
  // By default, firewalld drops all new connections while it reloads.
  const withFirewalld = `sed -i s/^ReloadPolicy=.*/ReloadPolicy=ACCEPT/ /etc/firewalld/firewalld.conf
    ${USE_FIREWALLD}; systemctl restart docker
    for flag in '' --permanent; do firewall-cmd $flag --add-port=62501/tcp --add-port=62501/udp --add-port=64000/udp; done`
  const withUfw = `${USE_UFW}; ${USE_RESOLVED}; ufw allow 62501; ufw allow 64000/udp`
  for (const [at, host] of lan.hosts.entries()) {
    await host.sh(at === 1 ? withUfw : withFirewalld)
    if (at === 1) await host.write('/etc/navstar/config.yaml', 'publish-ports: [80]\n')
    await host.sh(`dpkg --install '${deb}'; docker tag postgres postgres:alpine`)
    await host.write('/root/shop/compose.yaml', stringify(file))
  }
  const token = /nvs1\/\S+/.exec(await lan.host(1).sh('navstar init'))?.[0]
  for (const host of lan.hosts.slice(1)) await host.sh(`navstar join ${token}`)
  await lan.host(1).sh('cd /root/shop; navstar compose init --yes >&2')
  const override = await lan.host(1).sh('cat /root/shop/compose.override.yaml')
  await lan.host(1).sh(`${UP} db queue worker proxy`)
  for (const number of [2, 3]) {
    await lan.host(number).write('/root/shop/compose.override.yaml', override)
    await lan.host(number).sh('navstar services wait queue.shop')
    await deploy(lan, number)
  }
  await waitUntilHealthy(lan)
}

async function waitUntilHealthy(lan: Lan): Promise<void> {
  await vi.waitFor(async () => {
    expect(await lan.host(1).sh('navstar services list')).toMatch(/web\.shop.*healthy.*2\/2/)
    await lan.host(1).sh('navstar status --cluster')
  }, POLL_OPTIONS)
}

/** Runs an event under load, and checks the clients and the status. Returns the number of accepted orders. */
async function observe(lan: Lan, event: SoakEvent): Promise<number> {
  const { name, run, mayLoseRequests, mayAlarm, isOutage } = event
  let alarms: readonly string[] = []
  let lateAlarms: readonly string[] = []
  let orders: HttpLoad | undefined
  const pages = await countDuring(lan.host(1), PAGES, async () => {
    orders = await countDuring(lan.router, ORDERS, async () => {
      alarms = await collectAlarms(
        lan,
        run(lan).then(() => waitUntilHealthy(lan)),
      )
      lateAlarms = await collectAlarms(lan, sleep(AFTERMATH_MS))
    })
  })
  console.log(`${name}: ${JSON.stringify({ pages, orders, alarms })}`)
  expect.soft(lateAlarms, `after the ${name}`).toEqual([])
  if (!mayAlarm && !isOutage) expect.soft(alarms, name).toEqual([])
  if (!isOutage)
    for (const load of [pages, orders]) {
      expect.soft(load, name).toMatchObject({ failedLookups: 0, failedConnects: 0 })
      expect
        .soft(load?.lostRequests, name)
        .toBeLessThanOrEqual(mayLoseRequests ? MAX_LOST_REQUESTS : 0)
    }
  return orders?.served ?? 0
}

/** Reads the cluster's status every second until `event` has ended. Returns the headlines that were red. */
async function collectAlarms(lan: Lan, event: Promise<unknown>): Promise<readonly string[]> {
  const alarms = new Set<string>()
  const end = Promise.allSettled([event])
  do {
    const { output, exitCode } = await lan
      .host(1)
      .try('curl -sf 127.0.0.1:62080/v1/navstar/cluster')
    // The daemon does not answer during its own upgrade.
    if (exitCode !== 0) continue
    const { verdict }: { verdict: ClusterVerdict } = JSON.parse(output)
    if (verdict.state !== 'ok') alarms.add(verdict.headline)
  } while (!(await Promise.race([end, sleep(1000, false)])))
  await event
  return [...alarms]
}

/**
 * A count is level if its median in the last third of the samples is within its range in the first. The daemon's
 * memory first grows until V8 starts its full collections, so its peaks in the later thirds are compared.
 */
function expectLevel(host: string, samples: readonly Resources[]): void {
  expect(samples.length, 'the soak was too short').toBeGreaterThan(2)
  const third = Math.ceil(samples.length / 3)
  for (const name of Object.keys(samples[0] ?? {})) {
    const values = samples.map((sample) => sample[name] ?? Number.NaN)
    const [first, middle, last] = [
      values.slice(0, third),
      values.slice(third, -third),
      values.slice(-third),
    ]
    const text = `${host}, ${name}: ${values.join(' ')}`
    console.log(text)
    if (name.endsWith('KiB'))
      expect.soft(Math.max(...last), text).toBeLessThanOrEqual(Math.max(...middle) * MEMORY_GROWTH)
    else {
      const median = last.toSorted((left, right) => left - right)[third >> 1]
      expect.soft(median, text).toBeLessThanOrEqual(Math.max(...first))
      expect.soft(median, text).toBeGreaterThanOrEqual(Math.min(...first))
    }
  }
}
