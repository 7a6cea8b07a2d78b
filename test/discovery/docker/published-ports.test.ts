import { expect, test } from 'vitest'
import {
  listPublishedPorts,
  withPortTargets,
} from '../../../src/discovery/docker/published-ports.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { type ReportedTask, taskKeyOf } from '../../../src/model/task.ts'
import { parseTask } from '../../../src/model/vip-binding.ts'
import { ip, port } from '../../l4lb/records.ts'

const PORT = { protocol: 'udp', hostPort: port(31000), vips: ['/dns:53'] } as const
const MESOS: ReportedTask = {
  ...{ key: taskKeyOf('f', 't'), id: 't', name: 't', source: 'mesos', namespace: 'f' },
  ...{ phase: 'running', health: 'healthy', runtime: 'docker', nodeIp: ip('10.0.0.1') },
  addresses: [ip('172.17.0.2')],
  ports: [{ ...PORT, port: port(53) }],
}
const NOMAD: ReportedTask = {
  ...MESOS,
  source: 'nomad',
  sandbox: { id: 'a1' },
  addresses: [ip('10.0.0.1')],
  ports: [{ ...PORT, port: PORT.hostPort, localAddresses: [] }],
}
const CONTAINER = { address: '172.17.0.2', port: 53 }

/** Returns the endpoint for local clients, or undefined if they use the published port. */
function localEndpointOf(task: ReportedTask, { allocation = '', icc = true, isProxyOff = false }) {
  const summary = {
    Id: 'c',
    Labels: allocation ? { 'com.hashicorp.nomad.alloc_id': allocation } : {},
    NetworkSettings: { Networks: { bridge: { IPAddress: CONTAINER.address } } },
    Ports: [
      { Type: 'udp', PublicPort: 31000, PrivatePort: 53 },
      { Type: 'tcp', PublicPort: 31000, PrivatePort: 80 },
    ],
  }
  const Options = { 'com.docker.network.bridge.enable_icc': String(icc) }
  const networks = new Map([['bridge', { Id: 'n', Name: 'bridge', Driver: 'bridge', Options }]])
  const targets = listPublishedPorts(summary, { networks, hostLocalSubnets: [], isProxyOff })
  const rules = { refusalOf: () => undefined, backendRefusalOf: () => undefined }
  const { records } = buildTaskBackends(
    parseTask(withPortTargets(task, new Map(targets)), ip('10.0.0.1')),
    { rules },
  )
  expect(records).toMatchObject([{ address: '10.0.0.1', port: 31000 }])
  return records[0]?.local
}

test('a Nomad task is reached locally at its own container, and never at that of another allocation', () => {
  expect(localEndpointOf(NOMAD, { allocation: 'a1' })).toEqual(CONTAINER)
  expect(localEndpointOf(NOMAD, { allocation: 'a0' })).toBeUndefined()
})

test('a Mesos task on a bridge without ICC is reached through the userland proxy if there is one', () => {
  expect(localEndpointOf(MESOS, {})).toEqual(CONTAINER)
  expect(localEndpointOf(MESOS, { icc: false })).toBeUndefined()
  expect(localEndpointOf(MESOS, { icc: false, isProxyOff: true })).toEqual(CONTAINER)
})
