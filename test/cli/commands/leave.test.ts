/**
 * The guards of `navstar leave` and its counterparts. No test may reach the steps that change this
 * machine, even if a guard is broken, so both the request to leave and the first of those steps fail.
 */
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { beforeEach, describe, expect, test, vi } from 'vitest'
import type { ApiRoutes } from '../../../src/api/route.ts'
import { STATE_FILES } from '../../../src/base/state-files.ts'
import { removeClusterFiles } from '../../../src/cli/commands/leave.ts'
import { setupCommand } from '../../../src/cli/commands/setup.ts'
import { readHostState } from '../../../src/cli/enroll.ts'
import { createKeyFile } from '../../../src/gossip/identity/keyring.ts'
import type { NodeRow } from '../../../src/model/cluster-view.ts'
import { startTestApi } from '../../api/api-fixture.ts'
import { testDirectory } from '../../context.ts'
import { LOOPBACK } from '../../loopback.ts'
import { navstar } from '../run-navstar.ts'

const CLOSED_PORT = `${LOOPBACK}:9`
const tokenOf = (cluster: string) => `nvs1/${cluster}/${CLOSED_PORT}/00000000.${'0'.repeat(32)}`
const fail = () => Promise.reject(new Error('refused by the test'))
const runAs = (uid: number) => void vi.spyOn(process, 'getuid').mockReturnValue(uid)

interface Setup {
  /** The peer `full` does not take the store, and `cut-off` does not answer. */
  readonly peers?: readonly Partial<NodeRow>[]
  readonly holder?: string
  readonly routes?: ApiRoutes
  readonly keyDirectory?: string
}

/** Configures a member of the cluster `blue`, and records the changes that its daemon is asked for. */
async function openMember({
  peers = [{ id: 'b' }],
  holder = 'self',
  routes,
  keyDirectory,
}: Setup = {}) {
  const requests: string[] = []
  const nodes = [{ id: 'self', isSelf: true }, ...peers].map((each) => ({
    state: 'alive',
    ...each,
  }))
  const refuse = (name: string) => () => requests.push(name) && fail()
  const { address } = await startTestApi({
    '/v1/navstar/status': (query) =>
      query.get('node') === 'cut-off' ? fail() : { gossip: { self: 'self', listen: CLOSED_PORT } },
    '/v1/navstar/tasks': () => ({ tasks: [] }),
    '/v1/navstar/nodes': () => ({ nodes: [] }),
    '/v1/navstar/cluster/nodes': () => ({ nodes }),
    '/v1/navstar/store': () => ({ holder: { id: holder } }),
    'POST /v1/navstar/store/move': (_, body) => {
      const { target } = body as { target: string }
      requests.push(`move to ${target}`)
      return target === 'full' ? fail() : {}
    },
    'POST /v1/navstar/cluster/drains': refuse('drain'),
    'POST /v1/navstar/leave': refuse('leave'),
    ...routes,
  })
  const config = join(testDirectory(), 'navstar.yaml')
  const keyFile = join(keyDirectory ?? dirname(config), 'keys.json')
  const stateDirectory = testDirectory()
  await createKeyFile(keyFile)
  const ownOptions = `admin-listen: ${address}\nstate-directory: ${stateDirectory}\ndocker-host: none\n`
  writeFileSync(config, `${ownOptions}cluster-id: blue\ngossip-key-file: ${keyFile}\n`)
  const run = (...words: readonly string[]) => navstar(...words, '--config', config)
  return { run, requests, config, keyFile, stateDirectory, ownOptions }
}

beforeEach(() => {
  runAs(0)
  vi.spyOn(setupCommand, 'run').mockImplementation(fail)
})

describe('leave', () => {
  test('lists the Mesos and Nomad tasks on overlay networks before it asks', async () => {
    const tasks = [
      { source: 'mesos', name: 'api', networks: ['dcos'] },
      { source: 'mesos', name: 'on-host', networks: [] },
      { source: 'nomad', name: 'job', networks: ['db'] },
      { source: 'docker', name: 'web', networks: ['dcos'] },
    ].map((task) => ({ ...task, framework: 'f', id: '1' }))
    const { run } = await openMember({ routes: { '/v1/navstar/tasks': () => ({ tasks }) } })
    expect((await run('leave')).stdout.match(/\S+ of f .*/g)).toEqual([
      'api of f (1) on dcos',
      'job of f (1) on db',
    ])
  })

  test.each<[string, Setup, string[], string[]]>([
    ['moves the store and drains before it leaves', {}, [], ['move to b', 'drain', 'leave']],
    ['only moves a store that this node holds', { holder: 'b' }, ['--announce-only'], ['leave']],
    ['takes the last member out at once', { peers: [{ id: 'b', state: 'left' }] }, [], ['leave']],
    [
      'gives the store to the first peer that takes it, and prefers those that are not drained',
      {
        peers: [{ id: 'drained', isDrained: true }, { id: 'cut-off' }, { id: 'full' }, { id: 'b' }],
      },
      ['--announce-only'],
      ['move to full', 'move to b', 'leave'],
    ],
    [
      'abandons the store if told to',
      { peers: [{ id: 'b', state: 'dead' }] },
      ['--announce-only', '--regardless'],
      ['leave'],
    ],
  ])('%s', async (_, setup, flags, expected) => {
    const { run, requests } = await openMember(setup)
    await run('leave', '--yes', ...flags)
    expect(requests).toEqual(expected)
  })

  test.each<[string, Setup, string[], string]>([
    ['it is not confirmed', {}, [], 'NOT_CONFIRMED'],
    [
      'no peer takes the store',
      { peers: [{ id: 'b', state: 'dead' }] },
      ['--yes'],
      'LEAVE_REFUSED',
    ],
    [
      'the store’s holder is unknown',
      { routes: { '/v1/navstar/store': fail } },
      ['--yes'],
      'refused by the test',
    ],
    [
      'the daemon does not gossip',
      { routes: { '/v1/navstar/status': () => ({ gossip: {} }) } },
      [],
      'LEAVE_REFUSED',
    ],
  ])('changes nothing if %s', async (_, setup, flags, error) => {
    const { run, requests } = await openMember(setup)
    expect((await run('leave', '--announce-only', ...flags)).stderr).toContain(error)
    expect(requests).toEqual([])
  })

  test('refuses if the environment would keep the host in the cluster', async () => {
    const { run, keyFile } = await openMember()
    vi.stubEnv('NAVSTAR_CLUSTER_ID', 'blue')
    vi.stubEnv('NAVSTAR_GOSSIP_KEY_FILE', keyFile)
    expect((await run('leave')).stderr).toContain('takes cluster-id from a flag or the environment')
  })

  test('does nothing on a standalone host, and refuses if only its daemon has a cluster id', async () => {
    const gossip: Record<string, string> = { listen: CLOSED_PORT }
    const { run, config, ownOptions } = await openMember({
      routes: { '/v1/navstar/status': () => ({ gossip }) },
    })
    writeFileSync(config, ownOptions)
    expect((await run('leave')).stdout).toContain('not a member')
    gossip['clusterId'] = 'blue'
    expect((await run('leave')).stderr).toContain('LEAVE_REFUSED')
  })

  test.each([false, true])(
    'deletes only the cluster’s files, with a key file elsewhere: %s',
    async (isElsewhere) => {
      const { config, keyFile, stateDirectory, ownOptions } = await openMember(
        isElsewhere ? { keyDirectory: testDirectory() } : {},
      )
      const ofHost = Object.entries(STATE_FILES).flatMap(([name, { isOfHost }]) =>
        isOfHost ? [name] : [],
      )
      const kept = new Set(['admin-token', ...ofHost])
      mkdirSync(join(stateDirectory, 'join-tokens'))
      for (const name of [...Object.keys(STATE_FILES), ...kept, 'identity.pem', 'join-tokens/a'])
        writeFileSync(join(stateDirectory, name), '')
      await removeClusterFiles(
        await readHostState(
          { values: { config }, switches: new Set(), operands: [] },
          { allowsDcosNet: true },
        ),
      )
      expect(new Set(readdirSync(stateDirectory))).toEqual(kept)
      expect([readFileSync(config, 'utf8'), existsSync(keyFile)]).toEqual([ownOptions, isElsewhere])
    },
  )
})

test('join refuses the token of another cluster', async () => {
  const { run } = await openMember()
  expect((await run('join', tokenOf('green'))).stderr).toContain('JOIN_ALREADY_MEMBER')
})

test.each([[['leave']], [['join', tokenOf('green')]], [['host', 'reset']]])(
  'a command needs root, case %#',
  async (words) => {
    const { run } = await openMember()
    runAs(1000)
    expect(await run(...words)).toMatchObject({
      stdout: '',
      stderr: expect.stringContaining('ROOT_NEEDED'),
    })
  },
)
