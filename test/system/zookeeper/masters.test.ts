/** Tests leader detection against a real ZooKeeper server. */
import { ACL, CreateMode, Id, Permission } from 'node-zookeeper-client'
import { afterAll, expect, onTestFinished, test } from 'vitest'
import { systemClock } from '../../../src/base/clock.ts'
import type { LeaderTracker } from '../../../src/discovery/mesos/master/leader.ts'
import { createZnode, ZooKeeperSession } from '../../../src/zookeeper/session.ts'
import { parseZooKeeperUrl } from '../../../src/zookeeper/url.ts'
import { ZooKeeperEnsemble } from '../../../testbed/zookeeper.ts'
import { startLeaderFixture } from '../../discovery/mesos/master/leader-fixture.ts'
import { requireFeature } from '../../feature.ts'

const TIMEOUT = { timeout: 60_000 }
const POLL_OPTIONS = { timeout: 15_000, interval: 20 }

let started: Promise<ZooKeeperEnsemble> | undefined
const ensemble = () => (started ??= ZooKeeperEnsemble.start(1))

afterAll(async () => (await started)?.close())

/**
 * Registers a master as Mesos does, with an ephemeral sequential znode. If the URL has a password,
 * only clients with that password may read the znode.
 *
 * @returns the session; closing it deletes the znode
 */
async function announce(url: string, ip: string, prefix = 'json.info_'): Promise<ZooKeeperSession> {
  const parsed = parseZooKeeperUrl(url)
  const [server] = parsed.kind === 'place' ? parsed.place.servers : []
  if (parsed.kind === 'problem' || server === undefined) throw new Error(url)
  const { path, digest } = parsed.place
  const session = await ZooKeeperSession.open({
    server,
    clock: systemClock,
    signal: new AbortController().signal,
    sessionTimeoutMs: 10_000,
    connectTimeoutMs: 10_000,
    ...(digest && { digest }),
  })
  onTestFinished(() => session.close())
  const reader = digest === undefined ? new Id('world', 'anyone') : new Id('auth', '')
  const acls = [new ACL(Permission.ALL, reader)]
  await createZnode(session, path, { content: Buffer.of(), acls })
  const content = Buffer.from(JSON.stringify({ address: { hostname: 'm', ip, port: 5050 } }))
  await session.request('announce', (client, reply) =>
    client.create(`${path}/${prefix}`, content, acls, CreateMode.EPHEMERAL_SEQUENTIAL, reply),
  )
  return session
}

const addressOf = (source: LeaderTracker) => () =>
  source.current && new URL(source.current).hostname

test('detects the leader, and its successor after a failover', TIMEOUT, async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  const url = `zk://${(await ensemble()).hosts}/mesos`
  const { leader } = startLeaderFixture(url)
  await expect.poll(() => leader.status.state, POLL_OPTIONS).toBe('current')
  expect(leader.current).toBeUndefined()
  await announce(url, '10.0.0.99', 'log_replicas_')
  const first = await announce(url, '10.0.0.1')
  await expect.poll(addressOf(leader), POLL_OPTIONS).toBe('10.0.0.1')
  await announce(url, '10.0.0.2')
  expect(addressOf(leader)()).toBe('10.0.0.1')
  first.close()
  await expect.poll(addressOf(leader), POLL_OPTIONS).toBe('10.0.0.2')
})

test('needs the password to read a protected znode', TIMEOUT, async (ctx) => {
  await requireFeature(ctx, 'zookeeper')
  const { hosts } = await ensemble()
  const friendly = `zk://mesos:se@cret@${hosts}/private`
  await announce(friendly, '10.0.0.4')
  const { leader } = startLeaderFixture(friendly)
  await expect.poll(addressOf(leader), POLL_OPTIONS).toBe('10.0.0.4')
  for (const url of [`zk://${hosts}/private`, `zk://mesos:guess@${hosts}/private`]) {
    const { leader: stranger } = startLeaderFixture(url)
    await expect.poll(() => stranger.status.problem?.code, POLL_OPTIONS).toBe('ZOOKEEPER_FORBIDDEN')
    expect(stranger.status).toMatchObject({ state: 'searching', leader: undefined })
  }
})
