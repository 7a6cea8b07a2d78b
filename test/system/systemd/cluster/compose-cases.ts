/**
 * Runs `examples/shop` as two projects on the three hosts of the tutorial's cluster, which have ufw,
 * firewalld and systemd-resolved. The cases depend on their order.
 */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import type { Lan } from '../../../../testbed/lan/lan.ts'
import { POLL_OPTIONS } from './poll.ts'

const MEMBERS = [1, 2, 3]
/** The services of each project on hosts 1, 2 and 3. Every call but one crosses hosts. */
const PLACEMENT = {
  shop: ['proxy,worker', 'web,db', 'queue,web'],
  staging: ['proxy,db', 'queue,worker', 'web'],
} as const
const PORTS = { shop: 8000, staging: 8001 } as const
type Project = keyof typeof PLACEMENT

export function describeCompose(getLan: () => Lan): void {
  const host = (number: number) => getLan().host(number)
  const compose = (project: Project) =>
    `cd /root/shop; PORT=${PORTS[project]} docker compose --progress quiet -p ${project}`
  const onMembers = (script: (number: number) => string) =>
    Promise.all(MEMBERS.map((number) => host(number).sh(script(number))))
  const inside = async (number: number, container: string, script: string) =>
    (await host(number).try(`docker exec -i ${container} sh`, script)).output.trim()
  const addressOf = (number: number, container: string) => inside(number, container, 'hostname -i')
  const order = async (project: Project) =>
    (await getLan().router.try(`curl -sm5 10.99.0.1:${PORTS[project]}/order`)).output
  const countOrders = (project: Project) =>
    inside(
      project === 'shop' ? 2 : 1,
      `${project}-db-1`,
      "psql -Atc 'select project, count(*) from orders group by 1'",
    )

  /** Places one order in each project, and waits until it is in that project's database. */
  async function expectOrders(count: number): Promise<void> {
    for (const project of ['shop', 'staging'] as const) {
      await expect.poll(() => order(project), POLL_OPTIONS).toContain('accepted by')
      await expect.poll(() => countOrders(project), POLL_OPTIONS).toBe(`${project}|${count}`)
    }
  }

  describe('a Compose application', () => {
    test('is prepared only with valid input, and never over a file of the user', async () => {
      const text = await readFile(join(CHECKOUT, 'examples/shop/compose.yaml'), 'utf8')
      for (const number of MEMBERS)
        await host(number).sh(
          'docker tag postgres postgres:alpine; mkdir /root/shop; cat >/root/shop/compose.yaml',
          text,
        )
      const init = async (script: string) => (await host(1).try(`cd /root/shop; ${script}`)).output
      expect(await init('navstar compose init')).toMatch(
        /internal network shop\.back .*NOT_CONFIRMED/s,
      )
      expect(await init('navstar compose init --yes -p marathon')).toContain('reserved')
      expect(
        await init('echo "services: {}" >compose.override.yaml; navstar compose init --yes'),
      ).toContain('navstar did not write')
      expect(
        await init('echo "services: 7" >compose.override.yaml; navstar compose init --yes'),
      ).toContain('PROJECT_INVALID')
      expect(await init('rm compose.override.yaml; navstar compose list')).toContain('no projects')
    })

    test('runs as two projects across three hosts, without edits', async () => {
      const init = (flags: string) => host(1).sh(`cd /root/shop; navstar compose init ${flags}`)
      expect(await init('--yes')).toMatch(
        /Ready: host1, host2, host3.*COMPOSE_PROFILES=db,proxy,queue,web,worker/s,
      )
      expect(await init('')).toContain('up to date')
      const override = await host(1).sh('cat /root/shop/compose.override.yaml')
      for (const number of [2, 3])
        await host(number).write('/root/shop/compose.override.yaml', override)
      const early = await host(2).try(`${compose('staging')} up -d queue`)
      expect(early.output).toContain('staging.back declared as external')
      await init('--yes -p staging')
      for (const project of ['shop', 'staging'] as const)
        await onMembers(
          (number) =>
            `export COMPOSE_PROFILES=${PLACEMENT[project][number - 1]}; ${compose(project)} up -d`,
        )
      await host(3).sh(
        'timeout 60 navstar services wait db.shop; timeout 60 navstar services wait web.staging',
      )
      await expectOrders(1)
    })

    test('has the same names on every host, and a VIP that a local replica does not hide', async () => {
      const replicas = [await addressOf(2, 'shop-web-1'), await addressOf(3, 'shop-web-1')]
      const vip = await host(1).sh('ask-glibc web.shop.navstar.internal')
      expect(replicas).not.toContain(vip)
      const db = await addressOf(2, 'shop-db-1')
      expect(await host(1).sh('navstar connect db.shop:5432 --from web.shop')).toContain(db)
      for (const ask of ['ask-glibc', 'ask-musl']) {
        const script = `${ask} web; ${ask} db; ${ask} shop-db-1; ${ask} tasks.web | sort`
        for (const number of [2, 3])
          expect((await inside(number, 'shop-web-1', script)).split('\n')).toEqual([
            vip,
            db,
            db,
            ...replicas.toSorted(),
          ])
      }
    })

    test('is isolated from other projects, and by its own networks', async () => {
      const [shopQueue, stagingQueue] = [
        await addressOf(3, 'shop-queue-1'),
        await addressOf(2, 'staging-queue-1'),
      ]
      const ping = (address: string) => `timeout 3 redis-cli -h ${address} ping`
      const outside = 'timeout 3 nc 10.99.0.254 53 -e true 2>/dev/null; echo $?'
      const results = await Promise.all([
        inside(1, 'shop-worker-1', ping(shopQueue)),
        inside(1, 'shop-worker-1', ping(stagingQueue)),
        inside(1, 'shop-proxy-1', ping(shopQueue)),
        inside(3, 'site', ping(shopQueue)),
        ...[1, 3].map(
          async (number) =>
            (await host(number).try(`docker run --rm redis ${ping(shopQueue)}`)).output,
        ),
      ])
      expect(results.map((text) => text.includes('PONG'))).toEqual([
        true,
        false,
        false,
        false,
        false,
        false,
      ])
      expect(await inside(1, 'shop-proxy-1', outside)).toBe('0')
      expect(await inside(1, 'shop-worker-1', outside)).toMatch(/[1-9]$/)
    })

    test('reaches its other networks on the same host, although Docker isolates bridges', async () => {
      expect(await inside(3, 'shop-web-1', 'timeout 5 redis-cli -h queue ping')).toBe('PONG')
    })

    test('reaches the published ports of other projects and of plain containers', async () => {
      await host(1).sh('docker run -d --name published --hostname published -p 8100:80 nginx')
      const request = (port: number) => `curl -sm5 10.99.0.1:${port}/order`
      await expect
        .poll(() => inside(1, 'shop-proxy-1', request(8100)), POLL_OPTIONS)
        .toBe('published')
      const probe = `curl -sm5 -o /dev/null -w '%{http_code}' 10.99.0.1:${PORTS.staging}`
      const clients = [
        [1, 'shop-proxy-1'],
        [3, 'shop-web-1'],
        [3, 'site'],
        [1, 'shop-worker-1'],
      ] as const
      const codes = await Promise.all(clients.map(([number, name]) => inside(number, name, probe)))
      expect(codes).toEqual(['200', '200', '200', '000'])
      await host(1).sh('docker rm -f published')
    })

    test('keeps its names and VIPs for a container that also has an external network', async () => {
      await host(1).sh('docker network create a-proxy; docker network connect a-proxy shop-proxy-1')
      const routeTo = (address: string) => inside(1, 'shop-proxy-1', `ip route get ${address}`)
      const own = await host(1).sh(
        `docker inspect -f '{{(index .NetworkSettings.Networks "shop.front").IPAddress}}' shop-proxy-1`,
      )
      expect(await routeTo('192.0.2.1')).not.toContain(own)
      for (const address of [
        '198.51.100.1',
        await host(1).sh('ask-glibc web.shop.navstar.internal'),
      ])
        await expect.poll(() => routeTo(address), POLL_OPTIONS).toContain(own)
      await host(1).sh('docker network disconnect a-proxy shop-proxy-1; docker network rm a-proxy')
    })

    test('is reported if a service was started without the generated file', async () => {
      const readStatus = async () => (await host(1).try('navstar status')).output
      await host(1).sh(`${compose('shop')} -f compose.yaml up -d queue`)
      await expect
        .poll(readStatus, POLL_OPTIONS)
        .toContain('shop-queue-1 is on Docker’s own network')
      await host(1).sh('docker rm -f shop-queue-1; docker network rm shop_back')
      await expect.poll(readStatus, POLL_OPTIONS).not.toContain('shop-queue-1 is on')
    })

    test('reaches no other `db` while its own is stopped', async () => {
      // The tutorial's cluster has a `db` of its own, and the LAN gets one too.
      await getLan().setNames(['192.0.2.8 db.corp.example'])
      const resolve = (name: string) =>
        inside(1, 'shop-proxy-1', `ask-glibc ${name}; ask-musl ${name}`)
      expect(await resolve('db.corp.example')).toBe('192.0.2.8\n192.0.2.8')
      await host(2).sh('docker kill shop-db-1')
      await expect
        .poll(async () => (await host(1).try('navstar status --cluster')).output, POLL_OPTIONS)
        .toContain('shop-db-1 on host2 exited with 137')
      await expect.poll(() => resolve('db'), POLL_OPTIONS).not.toMatch(/\d+\.\d+/)
      expect(await host(1).try('timeout 3 navstar services wait db.shop')).toMatchObject({
        exitCode: 124,
      })
      await host(2).sh('docker start shop-db-1')
      await getLan().setNames([])
    })

    test('starts no second database for a service that depends on it', async () => {
      await host(1).sh(
        `${compose('shop')} up -d worker; ${compose('shop')} run --rm -T worker true`,
      )
      const list = "docker ps -a -f name=^shop- --format '{{.Names}}' | sort"
      expect(await host(1).sh(list)).toBe('shop-proxy-1\nshop-worker-1')
    })

    test('gives each replica a reverse name that leads back to it', async () => {
      for (const number of [2, 3]) {
        const address = await addressOf(number, 'shop-web-1')
        const [, name] = (await host(1).sh(`getent hosts ${address}`)).split(/\s+/)
        expect(await inside(1, 'shop-proxy-1', `ask-glibc ${name}`)).toBe(address)
      }
    })

    test('shares names over an external network, and an edit without effect is reported', async () => {
      const start = (number: number, name: string) =>
        host(number).sh(
          `mkdir /root/${name}; cd /root/${name}; cat >compose.yaml; echo NAME=${name}-front >vars
          navstar compose init --yes --env-file vars; docker compose --progress quiet --env-file vars up -d app`,
          `services: {app: {image: nginx, hostname: ${name}, container_name: $NAME, networks: [default, navstar]}}
networks: {navstar: {external: true}}`,
        )
      await Promise.all([start(1, 'news'), start(2, 'edge')])
      await host(1).sh("sed -i 's/default, navstar/default/' /root/news/compose.yaml")
      for (const [number, client] of [
        [2, 'edge-front'],
        [3, 'site'],
      ] as const)
        await expect
          .poll(() => inside(number, client, 'curl -sm3 news-front'), POLL_OPTIONS)
          .toBe('news')
      await expect
        .poll(async () => (await host(1).try('navstar status')).output, POLL_OPTIONS)
        .toContain('/root/news/compose.yaml has changed')
      await Promise.all(
        ['news', 'edge'].map((name, at) =>
          host(at + 1).sh(`docker rm -f ${name}-front; navstar compose remove --yes ${name}`),
        ),
      )
    })

    test('that does not use navstar reaches no other `db` either, and that is reported', async () => {
      const plain = `echo '{services: {db: {image: nginx}, app: {image: nginx}}}' | docker compose --progress quiet -p blog -f -`
      await host(1).sh(`${plain} up -d`)
      const readStatus = async () => (await host(1).try('navstar status')).output
      await expect
        .poll(readStatus, POLL_OPTIONS)
        .toContain('db would lead to db.docker, but blog has')
      await host(1).sh(`${plain} stop db`)
      expect(await inside(1, 'blog-app-1', 'ask-musl db')).not.toMatch(/\d+\.\d+/)
      await host(1).sh(`${plain} down`)
      await expect.poll(readStatus, POLL_OPTIONS).not.toContain('blog')
    })

    test('works, and its containers restart, while all daemons are stopped', async () => {
      await expectOrders(2)
      await onMembers(() => 'systemctl stop navstar')
      await host(3).sh('docker restart shop-queue-1; docker restart staging-web-1')
      await host(1).sh('docker restart shop-worker-1; docker restart shop-proxy-1')
      await expectOrders(3)
      await onMembers(() => 'systemctl start navstar')
    })

    test('is removed from all hosts', async () => {
      const refused = await host(1).try('cd /root/shop; navstar compose remove')
      expect(refused.output).toContain('NETWORK_IN_USE')
      await onMembers(
        () => 'docker ps -aq -f label=com.docker.compose.project | xargs docker rm -f',
      )
      await host(1).sh('cd /root/shop; navstar compose remove --yes -p staging')
      expect(await host(1).sh('ls /root/shop')).toContain('compose.override.yaml')
      await host(1).sh('cd /root/shop; navstar compose remove --yes')
      for (const log of await onMembers(() => 'journalctl -u navstar -o cat'))
        expect(log).not.toMatch(/repaired.*link m-s/)
      expect(await host(1).sh('ls /root/shop')).toBe('compose.yaml')
      const listLeft = () =>
        onMembers(() => 'docker network ls; ip link; ls /var/lib/navstar/projects').then(String)
      await expect.poll(listLeft, POLL_OPTIONS).not.toMatch(/shop|stagin/)
    })
  })
}
