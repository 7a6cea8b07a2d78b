import { expect, test } from 'vitest'
import { Table } from '../../src/base/table.ts'
import { INGRESS_DEFAULTS } from '../../src/ingress/config.ts'
import { IngressRecords } from '../../src/ingress/records.ts'
import { INGRESS_PROTOCOL } from '../../src/ingress/routes.ts'
import { IngressSync } from '../../src/ingress/sync.ts'
import type { NetNamespace } from '../../src/kernel/namespace.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext } from '../context.ts'
import { FakeNetwork } from '../l4lb/dataplane/fake-nftables.ts'
import { nodeId } from '../l4lb/records.ts'
import { FakeGossip } from '../l4lb/vips/cluster-nodes.ts'

test('a host whose last published backend ended long ago removes its return route once', async () => {
  const clock = new VirtualClock()
  const [ctx, network, gossip] = [testContext(clock), new FakeNetwork(), new FakeGossip(nodeId(1))]
  const via = { gateway: '10.0.0.254', linkIndex: 2, scope: 0, type: 1 }
  const route = { destination: '0.0.0.0/0', ...via, table: 5000, protocol: INGRESS_PROTOCOL }
  await network.routes.applyRoutes([{ kind: 'addRoute', route }])
  const records = new IngressRecords(ctx, gossip)
  const sync = new IngressSync(
    ctx,
    INGRESS_DEFAULTS,
    {
      kernel: network as unknown as NetNamespace,
      tracked: { records, requests: new Map(), backends: new Map(), floating: undefined },
    },
    {
      gossip,
      tasks: new Table(),
      nodeIp: () => undefined,
      l4lb: {
        services: new Table(),
        localBackends: new Table(),
        backends: new Table(),
        aliases: new Table(),
        balancer: { hasStarted: true, waitForRound: async () => undefined },
      },
      listPortUses: () => [],
      isDrained: () => false,
    },
  )
  await sync.observe()
  clock.leap(3_600_000)
  expect(await network.routes.routes(INGRESS_PROTOCOL)).toHaveLength(1)
  await sync.apply(sync.plan())
  expect(await network.routes.routes(INGRESS_PROTOCOL)).toEqual([])
  await sync.observe()
  expect(sync.plan()).toEqual([])
  expect(sync.isActive).toBe(false)
})
