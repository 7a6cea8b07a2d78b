import { mkdtemp, rename, rm, writeFile } from 'node:fs/promises'
import type { RequestListener } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  LEADER_TIMING,
  type LeaderOptions,
  parseExhibitorList,
  parseMasterList,
} from '../../../../src/discovery/mesos/master/detector.ts'
import type { LeaderTracker } from '../../../../src/discovery/mesos/master/leader.ts'
import { answer, redirectTo } from '../client-fixtures.ts'
import { serveBytes, serveHttp } from '../servers.ts'
import { FakeZooKeeper } from './fake-zookeeper.ts'
import { startLeaderFixture } from './leader-fixture.ts'
import { ScriptedMaster } from './scripted-master.ts'

const OFTEN = {
  ...LEADER_TIMING,
  responseTimeoutMs: 200,
  listIntervalMs: 20,
  backoff: { baseMs: 10, maxMs: 20 },
}
const RARELY = { ...OFTEN, listIntervalMs: 3_600_000 }

/** Starts leader detection with short intervals. */
function follow(text: string, options: Partial<LeaderOptions> = {}): LeaderTracker {
  return startLeaderFixture(text, { timing: OFTEN, ...options }).leader
}

/** Responds like the leading master. */
const LEADS = answer(200, '{"type":"GET_VERSION"}')

/** Starts a master whose behaviour the test can change by replacing `script`. */
async function masterThat(script: RequestListener): Promise<ScriptedMaster> {
  return Object.assign(await ScriptedMaster.open(), { script })
}

/** Responds like a non-leading master, with a redirect that has no scheme. */
function follower({ url }: ScriptedMaster): RequestListener {
  return redirectTo(`${url.replace('http:', '')}/api/v1`)
}

const hostOf = ({ url }: ScriptedMaster) => new URL(url).host
const leaderOf = (source: LeaderTracker) => () => source.current

describe('a list of masters', () => {
  test('finds the leader through redirects without a scheme, even if it is not listed', async () => {
    const leader = await masterThat(LEADS)
    const other = await masterThat(follower(leader))
    const source = follow(other.url)
    await expect.poll(leaderOf(source)).toBe(leader.url)
    expect(source.status.state).toBe('current')
    const [request] = leader.server.requests
    expect(request?.body).toBe('{"type":"GET_VERSION"}')
    expect(request?.message.method).toBe('POST')
  })

  test('skips masters that are down, unresponsive, recovering or not Mesos', async () => {
    const leader = await masterThat(LEADS)
    const recovering = await masterThat(answer(503))
    const web = await masterThat(answer(404))
    const dangling = await masterThat(redirectTo('//127.0.0.1:1/api/v1'))
    const mute = await serveBytes(() => undefined)
    const urls = [recovering, web, dangling, mute, leader].map(({ url }) => url)
    await expect.poll(leaderOf(follow(`http://127.0.0.1:1,${urls.join(',')}`))).toBe(leader.url)
  })

  test('keeps the last known leader while no master identifies one', async () => {
    const leader = await masterThat(LEADS)
    const source = follow(`${leader.url},http://127.0.0.1:1`)
    await expect.poll(leaderOf(source)).toBe(leader.url)
    leader.script = answer(503)
    await expect.poll(() => source.status.state).toBe('stale')
    expect(source.status).toMatchObject({ problem: { code: 'MASTER_UNKNOWN' } })
    expect(leaderOf(source)()).toBe(leader.url)
    leader.script = LEADS
    await expect.poll(() => source.status.state).toBe('current')
  })

  test('sends credentials, and reports when they are rejected', async () => {
    const master = await masterThat(answer(401))
    const source = follow(master.url, {
      credential: { kind: 'basic', user: 'bob', password: 'x' },
    })
    await expect.poll(() => source.status.problem?.code).toBe('MESOS_FORBIDDEN')
    expect(master.server.requests[0]?.message.headers.authorization).toBe('Basic Ym9iOng=')
  })

  test('is polled immediately after a refresh', async () => {
    const first = await masterThat(LEADS)
    const second = await masterThat(LEADS)
    const source = follow(`${first.url},${second.url}`, { timing: RARELY })
    await expect.poll(leaderOf(source)).toBe(first.url)
    first.script = follower(second)
    source.refresh()
    await expect.poll(leaderOf(source)).toBe(second.url)
  })
})

describe('a master_list', () => {
  async function listPath(): Promise<string> {
    const directory = await mkdtemp(join(tmpdir(), 'nsv-master-list-'))
    onTestFinished(() => rm(directory, { recursive: true }))
    return join(directory, 'master_list')
  }

  test('is read again as soon as it is replaced', async () => {
    const [first, second] = [await masterThat(LEADS), await masterThat(LEADS)]
    const path = await listPath()
    await writeFile(path, JSON.stringify([hostOf(first)]))
    const source = follow(path, { timing: RARELY })
    await expect.poll(leaderOf(source)).toBe(first.url)
    first.script = answer(503)
    await writeFile(`${path}.new`, JSON.stringify([hostOf(second)]))
    await rename(`${path}.new`, path)
    await expect.poll(leaderOf(source)).toBe(second.url)
  })

  test('leaves the leader unchanged if it is missing or invalid', async () => {
    const master = await masterThat(LEADS)
    const path = await listPath()
    const source = follow(path)
    await expect.poll(() => source.status.problem?.code).toBe('MASTERS_UNREADABLE')
    await writeFile(path, JSON.stringify([hostOf(master)]))
    await expect.poll(leaderOf(source)).toBe(master.url)
    await writeFile(path, '["10.0.')
    await expect.poll(() => source.status.state).toBe('stale')
    expect(leaderOf(source)()).toBe(master.url)
  })

  test('accepts addresses with and without a port', () => {
    expect(parseMasterList('["10.0.0.1", "10.0.0.2:5051"]', true)).toEqual([
      'https://10.0.0.1:5050',
      'https://10.0.0.2:5051',
    ])
  })

  test.each(['', '{}', '[]', '[1]', '["10.0.0.1", "http://x"]', '["10.0.0.256"]'])(
    '%j is none',
    (text) => expect(() => parseMasterList(text, false)).toThrow(),
  )
})

describe('Exhibitor', () => {
  test('provides the servers, and is queried again for each session', async () => {
    let listed = '{"servers":["a"],"port":2182}'
    const exhibitor = await serveHttp((_request, response) => void response.end(listed))
    const zookeeper = new FakeZooKeeper()
    zookeeper.announce(1, '10.0.0.1')
    const source = follow(`${exhibitor.url}/exhibitor/v1/cluster/list`, {
      openSession: zookeeper.open,
    })
    await expect.poll(() => source.current).toBe('http://10.0.0.1:5050')
    expect(exhibitor.requests[0]?.message).toMatchObject({
      method: 'GET',
      url: '/exhibitor/v1/cluster/list',
    })
    listed = '{"servers":["b"],"port":2182}'
    zookeeper.stop('a')
    await expect.poll(() => zookeeper.openSessions.map(({ host }) => host)).toEqual(['b'])
    listed = 'out of order'
    zookeeper.down.clear()
    zookeeper.openSessions[0]?.end()
    await expect.poll(() => zookeeper.attempts.filter((host) => host === 'b').length).toBe(2)
  })

  test('is reported when it does not respond', async () => {
    const source = follow('http://127.0.0.1:1/exhibitor/v1/cluster/list')
    await expect.poll(() => source.status.problem?.code).toBe('MASTERS_UNREADABLE')
  })

  test.each([
    ['{"servers":["10.0.0.1"]}', [{ host: '10.0.0.1', port: 2181 }]],
    ['{"servers":["a"],"port":1}', [{ host: 'a', port: 1 }]],
  ])('%s lists', (text, servers) => expect(parseExhibitorList(text)).toEqual(servers))

  test.each(['', '[]', '{}', '{"servers":[]}', '{"servers":["a"],"port":0}', '{"servers":[1]}'])(
    '%j lists nothing',
    (text) => expect(() => parseExhibitorList(text)).toThrow(),
  )
})
