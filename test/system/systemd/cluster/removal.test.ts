/**
 * Removes host 1, which created the cluster and holds its store, from four installed hosts. It keeps
 * running, as a stolen host would. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test, vi } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { capture, installWireguardGo } from '../../../../testbed/lan/wireguard.ts'
import { requireFeature } from '../../../feature.ts'

const KEPT = [2, 3, 4]
let lan: Lan
let oldToken: string

const sh = (host: number, script: string) => lan.host(host).sh(script)
const soon = (host: number, script: string) =>
  vi.waitFor(() => sh(host, script), { timeout: 60_000, interval: 500 })
const createToken = async (host: number): Promise<string> =>
  JSON.parse(await sh(host, 'navstar cluster tokens create --json')).token
const readKey = (host: number) => sh(host, 'navstar cluster keys list | head -1')

/** Asks the containers and host ports of the hosts, from a container and from a process. */
function requestsTo(hosts: readonly number[], flags = ''): string {
  const urls = hosts.flatMap((host) => [`web${host}`, `port${host}`])
  const curl = `curl -sSfm4 --fail-early ${flags} ${urls.map((name) => `${name}.navstar.internal/swordfish`).join(' ')}`
  return `docker exec web ${curl} && ${curl}`
}

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(4)
  await installWireguardGo(lan)
  await lan.createCluster()
  oldToken = await createToken(3)
  for (const host of [1, ...KEPT])
    await sh(
      host,
      `run='docker run -d --restart always'
      $run --name web --network navstar -l VIP_0=/web${host}:80 nginx
      $run --name port --network host -l VIP_0=/port${host}:80 nginx; sync`,
    )
  for (const host of [1, ...KEPT]) await soon(host, requestsTo([1, ...KEPT]))
})
afterAll(() => lan?.close())

test('turning encryption on and removing a host fail no request between the others', async () => {
  const askAll = () => Promise.all(KEPT.map((host) => sh(host, requestsTo(KEPT))))
  expect(await capture(lan, 'ip', askAll)).toContain('swordfish')
  let isDone = false
  const load = KEPT.map(async (host) => {
    while (!isDone) await sh(host, `for round in 1 2 3 4 5; do ${requestsTo(KEPT)} || exit; done`)
  })
  const change = async () => {
    await sh(2, 'navstar init --encrypt')
    const output = await sh(2, 'navstar nodes remove host1 --yes')
    expect(output).toMatch(/store is now at node:\/\/10\.99\.0\.2.*Removed 1 node/s)
    await soon(3, 'navstar status && navstar status --cluster')
  }
  await Promise.all([change().finally(() => (isDone = true)), ...load])
  const seen = await capture(lan, 'ip', askAll)
  expect(seen).toContain('.64001 > ')
  expect(seen).not.toContain('swordfish')
  await sh(3, requestsTo(KEPT, `-H X:${'0'.repeat(7000)}`))
})

test('the removed host reaches no container, and is told why', async () => {
  const address = await sh(2, 'docker exec web hostname -i')
  await sh(3, `curl -sSm4 ${address}`)
  for (const client of ['', 'docker exec web'])
    expect((await lan.host(1).try(`${client} curl -sm2 ${address}`)).exitCode).not.toBe(0)
  await soon(1, `navstar status | grep 'it was removed'`)
})

test('a member that has only followed the others tells new hosts that the cluster is encrypted', async () => {
  expect(await sh(3, 'cat /etc/navstar/config.yaml')).not.toMatch(/^encrypt:/m)
  await sh(1, `ufw --force enable; ufw allow 62501`)
  const plan = await sh(1, `navstar join --dry-run ${await createToken(3)}; ufw disable`)
  expect(plan).toContain('blocks 64001/udp')
})

test('it gets no key with its token and a new identity', async () => {
  await sh(
    1,
    'systemctl stop navstar; cp -a /var/lib/navstar /root/state; rm -r /var/lib/navstar; systemctl start navstar',
  )
  expect((await lan.host(1).try(`navstar join ${oldToken}`)).output).toContain('JOIN_TOKEN_REVOKED')
  expect(await readKey(1)).not.toBe(await readKey(2))
  await sh(
    1,
    'systemctl stop navstar; rm -r /var/lib/navstar; mv /root/state /var/lib/navstar; systemctl start navstar',
  )
})

test('a member that was powered off during a repeated removal catches up', async () => {
  await lan.host(4).shutDown()
  expect(await sh(3, 'navstar nodes remove host1 --yes')).toMatch(/are offline.*\n.*host4/)
  await lan.host(4).boot()
  await soon(4, `${requestsTo(KEPT)} && navstar status --cluster`)
  expect(await readKey(4)).toBe(await readKey(2))
})

test('join with a new token changes nothing on a member, and admits the removed host as a new node', async () => {
  const token = await createToken(2)
  expect(await sh(4, `navstar join --dry-run ${token}`)).not.toContain('keys.json')
  const before = await sh(1, 'navstar host identity')
  await sh(1, `navstar join ${token}`)
  expect(await sh(1, 'navstar host identity')).not.toBe(before)
  for (const host of [1, 2]) await soon(host, requestsTo([1, ...KEPT]))
  await soon(2, 'navstar status --cluster')
})
