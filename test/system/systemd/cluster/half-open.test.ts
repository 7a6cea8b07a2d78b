/** Clients wait in Redis' `BLPOP`, and so send nothing. Host 1 uses eBPF, host 2 nftables, and host 3 has Redis. */
import { afterAll, beforeEach, expect, test } from 'vitest'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { requireFeature } from '../../../feature.ts'
import { POLL_OPTIONS } from './poll.ts'

const CLIENT_HOSTS = [1, 2]
const PLACES = ['docker exec hosted', 'docker exec overlay', 'docker exec bridged']
/** redis-cli would free itself, because it turns on TCP keepalives. */
const WAIT_FOR_JOB = 'echo blpop jobs 0; read reply'

let lan: Lan

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(3)
  await lan.createCluster()
  await lan.host(2).setDataplane('nftables')
  await onClients(`docker run -d --name overlay --network navstar busybox sleep infinity
    docker run -d --name hosted --network host busybox sleep infinity
    docker run -d --name bridged busybox sleep infinity`)
  await lan.host(3).sh(`run='docker run -d --restart always'
    $run --name queue --network navstar -l VIP_0=/queue:6379 redis
    $run --name mapped -p 6379:6379 -l VIP_0=/mapped:6379 redis; sync`)
})
afterAll(() => lan?.close())

const onClients = (script: string) =>
  Promise.all(CLIENT_HOSTS.map((number) => lan.host(number).sh(script)))
const countWaiting = () => onClients("pgrep -cf '^sh -c echo blpop' || true")
const countBlocked = async (name: string) =>
  /blocked_clients:(\d+)/.exec(
    await lan.host(3).sh(`docker exec ${name} redis-cli info clients`),
  )?.[1]

/** Starts nine clients on each host. Three of them call the container by its own address. */
async function startClients(): Promise<void> {
  await onClients("pkill -f '^sh -c echo blpop' || true")
  const names = ['queue', 'mapped'].map((name) => `${name}.navstar.internal`)
  for (const name of names)
    await expect
      .poll(() => onClients(`docker exec hosted timeout 3 redis-cli -h ${name} ping`), POLL_OPTIONS)
      .toEqual(['PONG', 'PONG'])
  const address = await lan
    .host(3)
    .sh('docker inspect -f {{.NetworkSettings.Networks.navstar.IPAddress}} queue')
  const commands = PLACES.flatMap((place) =>
    [...names, address].map(
      (target) => `systemd-run --collect ${place} nc ${target} 6379 -e sh -c '${WAIT_FOR_JOB}'`,
    ),
  )
  await onClients(commands.join('\n'))
  await expect
    .poll(() => Promise.all(['queue', 'mapped'].map(countBlocked)), POLL_OPTIONS)
    .toEqual(['12', '6'])
}

test('waiting clients outlive restarts of the daemons, and learn that their server has rebooted', async () => {
  await startClients()
  for (const number of [1, 2, 3]) await lan.host(number).sh('systemctl restart navstar')
  await lan.host(3).powerOff()
  await expect
    .poll(() => lan.host(1).sh('navstar nodes list || true'), POLL_OPTIONS)
    .toContain('dead')
  expect(await countWaiting()).toEqual(['9', '9'])
  await lan.host(3).boot()
  await expect.poll(countWaiting, POLL_OPTIONS).toEqual(['0', '0'])
})

test('a server that was cut off learns which of its clients have gone to another backend', async () => {
  await startClients()
  await lan
    .host(1)
    .sh(
      'docker run -d --name spare --network navstar -l VIP_0=/queue:6379 -l VIP_1=/mapped:6379 redis',
    )
  await lan.router.sh(`nft 'add table bridge cut; add chain bridge cut forward { type filter hook forward priority 0; }
    add rule bridge cut forward iifname port0-3 drop; add rule bridge cut forward oifname port0-3 drop'`)
  await expect.poll(countWaiting, POLL_OPTIONS).toEqual(['3', '3'])
  await lan.router.sh('nft delete table bridge cut')
  await lan.host(1).sh('docker rm -f spare')
  await expect
    .poll(() => Promise.all(['queue', 'mapped'].map(countBlocked)), POLL_OPTIONS)
    .toEqual(['6', '0'])
  expect(await countWaiting()).toEqual(['3', '3'])
})

test('a server learns that a client’s container is gone, and that a client’s host was removed', async () => {
  await startClients()
  await lan.host(1).sh('docker network disconnect navstar overlay')
  await expect
    .poll(() => Promise.all(['queue', 'mapped'].map(countBlocked)), POLL_OPTIONS)
    .toEqual(['10', '5'])
  await lan.host(2).powerOff()
  await lan.host(1).sh('navstar nodes remove host2 --yes')
  await expect.poll(() => countBlocked('queue'), POLL_OPTIONS).toBe('4')
})
