/** Clients on one host call a backend on another, whose node must name them. */
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import type { ServiceReport } from '../../../src/model/cluster-view.ts'
import { BACKEND_PORT, Cluster } from '../../../testbed/cluster/cluster.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { startCalls } from '../../../testbed/ui/traffic.ts'
import { requireFeature } from '../../feature.ts'

const CONTAINER_ID = '11111111-2222-3333-4444-555555555555'

it.for([
  { dataplane: 'ebpf', withHostNetwork: 'task edge.marathon' },
  { dataplane: 'nftables', withHostNetwork: 'host 10.99.0.1' },
] as const)(
  '$dataplane names an overlay task, and shows a task with host networking as $withHostNetwork',
  async ({ dataplane, withHostNetwork }, ctx) => {
    for (const feature of ['root', dataplane] as const) await requireFeature(ctx, feature)
    const owned = await createSandbox(`k${process.pid.toString(36)}`)
    onTestFinished(() => owned.close())
    const { sandbox } = owned
    const cluster = await Cluster.open({
      sandbox,
      hosts: 2,
      backendsPerHost: 0,
      containersPerHost: 1,
      dataplane,
    })
    const [client, server] = [cluster.host('h1'), cluster.host('h2')]
    await cluster.startDaemons()
    await server.startBackend(1, { name: 'db', ports: [{ port: BACKEND_PORT, vips: ['/db:80'] }] })
    await client.overlay.attach('dcos', [])
    await client.launch({ name: 'edge', containerId: CONTAINER_ID })
    await client.waitFor('/v1/navstar/cluster/tasks', (text) => text.includes('edge'))

    startCalls(client, client.overlay.containerIn('dcos').namespace, ['db'])
    const cgroup = join(client.sandbox.cgroup, CONTAINER_ID)
    await mkdir(cgroup)
    startCalls({ sandbox: { ...client.sandbox, cgroup } }, client.sandbox.namespace, ['db'])

    const listCallers = (text: string) =>
      (JSON.parse(text) as ServiceReport).callers.map(({ kind, name }) => `${kind} ${name}`)
    const path = '/v1/navstar/cluster/services/show?name=db'
    const text = await server.waitFor(path, (each) => listCallers(each).length > 1)
    expect(listCallers(text).sort()).toEqual([withHostNetwork, 'task in-dcos.marathon'])
  },
)
