/** Tests the release of addresses whose containers Docker has removed without telling the IPAM driver. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { watchDocker } from '../../../src/discovery/docker/docker.ts'
import {
  dockerNetworksMarkerPath,
  NetworkKeeper,
} from '../../../src/discovery/docker/network-keeper.ts'
import type { RuntimeKind } from '../../../src/model/attachment.ts'
import type { Network, NetworkName } from '../../../src/model/network.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { openAddresses } from '../../cni/calls.ts'
import { testContext } from '../../context.ts'
import { DCOS, tableOfBlocks } from '../../overlay/cluster.ts'
import { FakeEngine } from './fake-engine.ts'

test('releases only the addresses of Docker that its network has not listed for a while', async () => {
  const { addresses, attachments } = openAddresses()
  const attach = (containerId: string, runtime: RuntimeKind) =>
    addresses.attach({
      network: DCOS.name,
      containerId,
      interfaceName: 'eth0',
      runtime,
      addresses: [],
      portMappings: [],
    })
  const { attached } = await attach('running', 'docker')
  await attach('leaked', 'docker')
  await attach('other-runtime', 'cni')

  const clock = new VirtualClock()
  const ctx = testContext(clock)
  const socketPath = join(ctx.stateDirectory, 'docker.sock')
  const engine = await new FakeEngine().listen(socketPath)
  const Containers = { id: { IPv4Address: `${attached[0]?.address}/24` } }
  const IPAM = { Driver: 'navstar', Options: { network: DCOS.name } }
  engine.networks.push({ Id: 'dcos', Name: 'dcos', Driver: 'bridge', IPAM, Containers })
  const docker = watchDocker(ctx, socketPath)
  const tables = { networks: new Table<NetworkName, Network>(), ownSubnets: tableOfBlocks([]) }
  new NetworkKeeper(ctx, 'navstar', {
    docker,
    addresses,
    vtepRanges: [],
    isNewNode: false,
    ...tables,
  })
  await attach('starting', 'docker')

  const holders = () =>
    attachments()
      .map(({ containerId }) => containerId)
      .sort()
  await expect.poll(holders, { timeout: 10_000 }).toEqual(['other-runtime', 'running', 'starting'])
  const later = () => clock.advance(10_000).then(holders)
  await expect.poll(later, { timeout: 10_000 }).toEqual(['other-runtime', 'running'])
  expect(await ctx.health.list()).toEqual([])
})

test('a new node that finds a network of navstar restores the marker', async () => {
  const ctx = testContext()
  const socketPath = join(ctx.stateDirectory, 'docker.sock')
  const engine = await new FakeEngine().listen(socketPath)
  const Labels = { 'navstar.managed': 'true' }
  engine.networks.push({ Id: 'dcos', Name: 'dcos', Driver: 'bridge', Labels })
  new NetworkKeeper(ctx, 'navstar', {
    docker: watchDocker(ctx, socketPath),
    addresses: openAddresses().addresses,
    networks: new Table(),
    ownSubnets: tableOfBlocks([]),
    vtepRanges: [],
    isNewNode: true,
  })
  const marker = dockerNetworksMarkerPath(ctx.stateDirectory)
  await expect.poll(() => existsSync(marker), { timeout: 10_000 }).toBe(true)
})
