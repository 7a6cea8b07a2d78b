import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import type { EngineSnapshot } from '../../../src/discovery/docker/engine.ts'
import {
  dockerNetworksMarkerPath,
  type KeeperInputs,
  NetworkKeeper,
} from '../../../src/discovery/docker/network-keeper.ts'
import { readDocker } from '../../../src/discovery/docker/networks.ts'
import { attachmentKeyOf } from '../../../src/model/attachment.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { blockOf, DCOS, tableOfBlocks, tableOfNetworks } from '../../overlay/cluster.ts'
import { linkOf } from '../../overlay/fake-host.ts'
import { attachment } from '../../overlay/policy/facts.ts'
import { FakeEngine } from './fake-engine.ts'

const BRIDGE = linkOf(2, 'm-dcos')
const OUTDATED = { Id: 'old', Name: 'old', Driver: 'bridge', Labels: { 'navstar.managed': 'true' } }

/** Starts a keeper next to a Docker that lacks the network `dcos` and still has navstar's network `old`. */
async function startKeeper(isNewNode = false) {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const socketPath = join(ctx.stateDirectory, 'docker.sock')
  const engine = await new FakeEngine().listen(socketPath)
  engine.networks.push(OUTDATED)
  const readLinks = vi.fn(async () => [BRIDGE])
  const inputs: KeeperInputs = {
    socketPath,
    docker: { onCompared: () => undefined, requestComparison: vi.fn() },
    attachments: new Table(),
    networks: tableOfNetworks([DCOS]),
    ownSubnets: tableOfBlocks([blockOf(DCOS, 1)]),
    serviceRanges: [],
    vtepRanges: [],
    isNewNode,
    readLinks,
  }
  const keeper = new NetworkKeeper(ctx, inputs)
  const read = (await readDocker(socketPath)) ?? expect.fail('the engine is down')
  const snapshot = { ...read, connection: { socketPath, signal: ctx.scope.signal } }
  const compare = async (changes: Partial<EngineSnapshot> = {}) => {
    inputs.docker.onCompared?.({ ...snapshot, ...changes })
    await clock.advance(0)
  }
  const names = () => engine.networks.map(({ Name }) => Name)
  return { ctx, engine, inputs, keeper, readLinks, snapshot, compare, names }
}

test('a new node that finds a network of navstar restores the marker', async () => {
  const { keeper, compare, names } = await startKeeper(true)
  await compare()
  await expect.poll(names).toEqual(['bridge', 'dcos'])
  expect(await keeper.preview()).toMatchObject({ isEnabled: true })
})

test.for([false, true])(
  'leaves Docker alone until it is enabled (new node: %s)',
  async (isNewNode) => {
    const { ctx, keeper, compare, readLinks } = await startKeeper(isNewNode)
    if (isNewNode) await compare({ networks: [] })
    await compare()
    await ctx.scope.close() // This waits for the round to end.
    expect(await keeper.preview()).toMatchObject({ isEnabled: false })
    expect(readLinks, 'no change was planned').not.toHaveBeenCalled()
  },
)

test('ignores Podman', async () => {
  const { keeper, snapshot, compare } = await startKeeper()
  await compare({ facts: { ...snapshot.facts, isPodman: true } })
  expect(await keeper.preview()).toEqual({ isEnabled: false, isDockerRunning: false })
  await compare()
  expect(await keeper.preview()).toMatchObject({
    changes: [{ kind: 'remove' }, { kind: 'create' }],
  })
})

test.for(['networks', 'ownSubnets'] as const)(
  'removes no network until the table %s is complete',
  async (table) => {
    const { inputs, keeper, compare, names } = await startKeeper()
    inputs[table].update([], false)
    await keeper.enable()
    expect(names()).toEqual(['bridge', 'old'])
    inputs[table].update([], true)
    expect(inputs.docker.requestComparison).toHaveBeenCalledTimes(3)
    await compare()
    await expect.poll(names).toEqual(['bridge', 'dcos'])
  },
)

test('applies no planned change once the marker is removed', async () => {
  const { ctx, keeper, readLinks, names } = await startKeeper()
  readLinks.mockImplementation(async () => {
    rmSync(dockerNetworksMarkerPath(ctx.stateDirectory))
    return [BRIDGE]
  })
  expect((await keeper.enable()).changes).toHaveLength(2)
  expect(names()).toEqual(['bridge', 'old'])
})

test('keeps a network that is in use, and creates none before its bridge is up', async () => {
  const { engine, keeper, readLinks, names } = await startKeeper()
  engine.networks = [{ ...OUTDATED, Containers: { id: { Name: 'db' } } }]
  readLinks.mockResolvedValue([{ ...BRIDGE, isUp: false }])
  await expect(keeper.enable()).rejects.toThrow('in use by db')
  expect(names()).toEqual(['old'])
})

test('withholds from Docker the addresses that CNI has assigned', async () => {
  const { engine, inputs, keeper } = await startKeeper()
  const containers = [
    attachment('a', '9.0.1.130', []),
    { ...attachment('b', '9.0.1.131', []), runtime: 'docker' } as const,
  ]
  inputs.attachments.update(containers.map((each) => [attachmentKeyOf(each), each]))
  await keeper.enable()
  expect(engine.networks.at(-1)?.IPAM?.Config?.[0]).toHaveProperty('AuxiliaryAddresses', {
    cni0: '9.0.1.130',
  })
})

test('reports a container of a project that runs outside the project’s isolation', async () => {
  const { ctx, inputs, compare } = await startKeeper()
  inputs.networks.update([[DCOS.name, { ...DCOS, project: { name: 'shop', names: [] } }]])
  const projects = ['shop', 'blog']
  await compare({
    networks: projects.map((Name) => ({
      Id: Name,
      Name,
      Driver: 'bridge',
      Labels: { 'com.docker.compose.project': Name, 'com.docker.compose.network': 'default' },
    })),
    running: projects.map((name) => ({
      Id: name,
      Names: [`/${name}-db`],
      NetworkSettings: { Networks: { [name]: {} } },
    })),
  })
  const problems = JSON.stringify(await ctx.health.list())
  expect(problems).toContain('shop-db is on Docker’s own network')
  expect(problems).not.toContain('blog')
})
