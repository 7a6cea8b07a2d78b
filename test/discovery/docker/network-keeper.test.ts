import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { watchDocker } from '../../../src/discovery/docker/docker.ts'
import {
  dockerNetworksMarkerPath,
  NetworkKeeper,
} from '../../../src/discovery/docker/network-keeper.ts'
import { testContext } from '../../context.ts'
import { tableOfBlocks } from '../../overlay/cluster.ts'
import { FakeEngine } from './fake-engine.ts'

test('a new node that finds a network of navstar restores the marker', async () => {
  const ctx = testContext()
  const socketPath = join(ctx.stateDirectory, 'docker.sock')
  const engine = await new FakeEngine().listen(socketPath)
  const Labels = { 'navstar.managed': 'true' }
  engine.networks.push({ Id: 'dcos', Name: 'dcos', Driver: 'bridge', Labels })
  new NetworkKeeper(ctx, {
    socketPath,
    docker: watchDocker(ctx, socketPath),
    attachments: new Table(),
    networks: new Table(),
    ownSubnets: tableOfBlocks([]),
    serviceRanges: [],
    vtepRanges: [],
    isNewNode: true,
  })
  const marker = dockerNetworksMarkerPath(ctx.stateDirectory)
  await expect.poll(() => existsSync(marker)).toBe(true)
})
