import { expect, test } from 'vitest'
import type {
  DockerContainer,
  DockerLabels,
  DockerNetwork,
} from '../../../src/discovery/docker/api.ts'
import {
  containerToTask,
  findComposeProject,
  hasVipLabels,
  isStopSignal,
} from '../../../src/discovery/docker/container.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
import { parseTask } from '../../../src/model/vip-binding.ts'
import { ip } from '../../l4lb/records.ts'

const on = (HostIp: string, HostPort = '3000') => [{ HostIp, HostPort }]
const ANY = on('0.0.0.0')

function container(
  Ports: DockerContainer['NetworkSettings']['Ports'],
  labels: DockerLabels = {},
): DockerContainer {
  return {
    Id: 'a'.repeat(64),
    Name: '/web-1',
    State: { Status: 'running' },
    HostConfig: { NetworkMode: 'default' },
    NetworkSettings: { Ports },
    Config: { Labels: { VIP_0: '/web:80', ...labels } },
  }
}

const network = (Name: string, fields: Partial<DockerNetwork> = {}) =>
  [Name, { Id: Name, Name, Driver: 'bridge', ...fields }] as const
const SURROUNDINGS = {
  networks: new Map([
    network('bridge'),
    network('navstar', { Options: { 'com.docker.network.bridge.name': 'm-navstar' } }),
    network('shop.default', {
      Options: { 'com.docker.network.bridge.name': 'm-shop.default' },
      Labels: { 'navstar.project': 'shop' },
    }),
    network('cni', { Driver: 'navstar-cni' }),
    network('lan', { Driver: 'macvlan' }),
    network('strict', { Options: { 'com.docker.network.bridge.enable_icc': 'false' } }),
  ]),
  hostLocalSubnets: [{ base: ip('172.17.0.0'), prefixLength: 16 }],
}

/** Attaches a container to networks, each with one IPv4 address. */
function attach(given: DockerContainer, addresses: Record<string, string>): DockerContainer {
  const endpoints = Object.entries(addresses).map(([name, IPAddress]) => [name, { IPAddress }])
  const Networks = Object.fromEntries(endpoints)
  return { ...given, NetworkSettings: { ...given.NetworkSettings, Networks } }
}

const BRIDGE = { bridge: '172.17.0.2' }
const OVERLAY = { navstar: '9.0.1.2' }
const ONE_OFF = { 'com.docker.compose.oneoff': 'True' }
const WEB = container({ '80/tcp': ANY })
const TWO = { '81/tcp': on('0.0.0.0', '1'), '82/tcp': ANY }
const checked = (Status: string) => ({ ...WEB, State: { Status: 'running', Health: { Status } } })

test.each<[string, DockerContainer, string]>([
  [
    'the port of the VIP',
    container({ ...TWO, '80/tcp': [...on('::', '2'), ...ANY] }),
    'tcp 10.0.0.1:3000',
  ],
  ['one other port', container({ '53/udp': ANY }), 'udp 10.0.0.1:3000'],
  ['two other ports', container(TWO), 'port 80 is not published'],
  ['a named port', container(TWO, { VIP_0_PORT: '82' }), 'tcp 10.0.0.1:3000'],
  [
    'a second label for UDP',
    container({ '80/tcp': ANY, '53/udp': ANY }, { VIP_1: '/web:80', VIP_1_PORT: '53/udp' }),
    'udp 10.0.0.1:3000,tcp 10.0.0.1:3000',
  ],
  [
    'a misnamed port',
    container(TWO, { VIP_0_PORT: 'x' }),
    "'x' is not a port such as 8080 or 53/udp",
  ],
  [
    'its port only exposed',
    container({ '80/tcp': null, '9090/tcp': ANY }),
    'port 80 is not published',
  ],
  [
    'a port on loopback',
    container({ '80/tcp': on('127.0.0.1') }),
    'it is published only on 127.0.0.1',
  ],
  ['a port on one address', container({ '80/tcp': on('10.1.0.1') }), 'tcp 10.1.0.1:3000'],
  [
    'the host’s network',
    { ...container({}), HostConfig: { NetworkMode: 'host' } },
    'tcp 10.0.0.1:80',
  ],
  [
    'the host’s network and only a UDP port',
    {
      ...WEB,
      HostConfig: { NetworkMode: 'host' },
      NetworkSettings: {},
      Config: { ...WEB.Config, ExposedPorts: { '80/udp': {} } },
    },
    'udp 10.0.0.1:80',
  ],
  ['a bridge', attach(WEB, BRIDGE), 'tcp 10.0.0.1:3000 local 172.17.0.2:80'],
  ['a bridge without ICC', attach(WEB, { strict: '172.18.0.2' }), 'tcp 10.0.0.1:3000'],
  ['a bridge and no port', attach(container({}), BRIDGE), 'tcp 172.17.0.2:80 host-local'],
  ...['127.0.0.1', '::1', '172.17.0.1', '169.254.1.1'].map(
    (address): [string, DockerContainer, string] => [
      `a bridge and a port on ${address}`,
      attach(container({ '80/udp': on(address) }), BRIDGE),
      'udp 172.17.0.2:80 host-local',
    ],
  ),
  ['an overlay', attach(container({}), { ...BRIDGE, ...OVERLAY }), 'tcp 9.0.1.2:80'],
  ['an overlay by CNI', attach(container(TWO), { cni: '9.0.1.2' }), 'tcp 9.0.1.2:80'],
  ['an overlay and a port', attach(WEB, OVERLAY), 'tcp 9.0.1.2:80'],
  [
    'an overlay, and a port on a bridge',
    attach(WEB, { ...BRIDGE, ...OVERLAY }),
    'tcp 10.0.0.1:3000 local 172.17.0.2:80',
  ],
  ['a macvlan network', attach(container({}), { lan: '10.0.0.9' }), 'port 80 is not published'],
  ['a one-off command', attach(container({}, ONE_OFF), OVERLAY), ''],
  ['a one-off command and ports', container({ '80/tcp': ANY }, ONE_OFF), 'tcp 10.0.0.1:3000'],
  [
    'a label without a port',
    attach(container({ '80/tcp': null, '53/udp': null }, { VIP_0: '/web' }), OVERLAY),
    'tcp 9.0.1.2:80,udp 9.0.1.2:53',
  ],
  ['a malformed label', container({}, { VIP_0: '/web' }), 'it has no port'],
  ['a check without a result', checked('starting'), 'tcp 10.0.0.1:3000 unchecked'],
  ['a check that fails', checked('unhealthy'), 'tcp 10.0.0.1:3000 unhealthy'],
  ['a pause', { ...WEB, State: { Status: 'paused' } }, 'tcp 10.0.0.1:3000 unhealthy'],
  ['an exit', { ...WEB, State: { Status: 'exited' } }, ''],
  [
    'Mesos as its owner',
    { ...WEB, Config: { ...WEB.Config, Env: ['MESOS_CONTAINER_NAME=m'] } },
    '',
  ],
])(
  'a container with %s yields a backend or the reason why it has none',
  (_name, given, expected) => {
    const task = containerToTask(given, false, SURROUNDINGS)
    const rules = { refusalOf: () => undefined, backendRefusalOf: () => undefined }
    const { records = [], problems = [] } = task
      ? buildTaskBackends(parseTask(task, ip('10.0.0.1')), { rules })
      : {}
    const backends = records.map(({ protocol, address, port, drainReason, local, isHostLocal }) =>
      [
        `${protocol} ${address}:${port}`,
        drainReason,
        local && `local ${local.address}:${local.port}`,
        isHostLocal && 'host-local',
      ]
        .filter(Boolean)
        .join(' '),
    )
    expect([...backends, ...problems.map(({ cause }) => cause)].join()).toBe(expected)
  },
)

test.each([
  ['', '15', true],
  ['', '1', false],
  ['SIGQUIT', '3', true],
  ['3', '3', true],
  ['QUIT', '9', true],
  ['SIGRTMIN+3', '37', true],
  ['SIGRTMIN+3', '34', false],
  ['RTMAX-1', '63', true],
  ['RTMIN', '34', true],
])('with stop signal %j, signal %s stops: %s', (StopSignal, signal, expected) => {
  expect(isStopSignal({ ...WEB, Config: { ...WEB.Config, StopSignal } }, signal)).toBe(expected)
})

test('only the addresses on overlay networks become addresses of the task', () => {
  const unlabelled = { ...container({}), Config: {} }
  const addressesOn = (networks: Record<string, string>) =>
    containerToTask(attach(unlabelled, networks), false, SURROUNDINGS)?.addresses
  expect(addressesOn({ ...BRIDGE, ...OVERLAY })).toEqual(['9.0.1.2'])
  expect(addressesOn(BRIDGE)).toBeUndefined()
})

test('a container of Compose belongs to its project, and has Docker’s names there', () => {
  const toTask = (project: string, Networks: DockerContainer['NetworkSettings']['Networks']) => {
    const Config = {
      Hostname: 'Node1',
      Labels: { 'com.docker.compose.project': project, 'com.docker.compose.container-number': '1' },
    }
    return containerToTask({ ...WEB, Config, NetworkSettings: { Networks } }, false, SURROUNDINGS)
  }
  const shared = { navstar: { IPAddress: '9.0.1.2', Aliases: ['public'] } }
  const own = { 'shop.default': { IPAddress: '10.56.0.2', Aliases: ['events_db', 'no name'] } }
  expect(toTask('shop', { ...shared, ...own })).toMatchObject({
    namespace: 'shop',
    addresses: ['10.56.0.2'],
    compose: {
      names: ['events_db', 'node1', 'web-1', 'a'.repeat(12)],
      isIsolated: true,
      shared: { names: ['web-1', 'public'], addresses: ['9.0.1.2'] },
    },
  })
  expect(toTask('blog', shared)).toMatchObject({
    namespace: 'blog',
    compose: { isIsolated: false },
  })
  expect(toTask('marathon', shared)?.namespace).toBe('compose-marathon')
})

test.each([
  ['navstar', ['web']],
  ['bridge', undefined],
  ['shop.default', undefined],
])('an alias on the network %s hides the VIPs %j', (name, expected) => {
  const Networks = { [name]: { IPAddress: '9.0.1.2', Aliases: ['web'] } }
  const task = containerToTask({ ...WEB, NetworkSettings: { Networks } }, false, SURROUNDINGS)
  expect([task?.name, task?.shadowedVips]).toEqual(['web-1', expected])
})

test('a label that only begins with the letters of VIP is not a VIP label', () => {
  const keys = ['VIP', 'VIP0', 'vip_web', 'VIPER_URL', 'vipps.team']
  expect(keys.filter((key) => hasVipLabels({ [key]: '/web:80' }))).toEqual(keys.slice(0, 3))
})

test.for([
  ['Shop', '1', 'shop'],
  ['marathon', '1', 'compose-marathon'],
  ['db.marathon', '1', undefined],
  ['shop', undefined, undefined],
] as const)(
  'the project label %s with the container number %s gives the namespace %s',
  ([project, number, namespace]) => {
    const labels = {
      'com.docker.compose.project': project,
      ...(number && { 'com.docker.compose.container-number': number }),
    }
    expect(findComposeProject(labels)).toBe(namespace)
  },
)
