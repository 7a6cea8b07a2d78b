import { expect, test } from 'vitest'
import { AGENT_IP, portText, read, statusMessage, taskMessage } from './fixtures.ts'

type Labels = Readonly<Record<string, unknown>>

/** Builds a TCP discovery port with these labels. */
function discovered(number: unknown, ...labels: readonly Labels[]): object {
  const list = labels.flatMap(Object.entries).map(([key, value]) => ({ key, value }))
  return { number, protocol: 'tcp', labels: { labels: list } }
}

function discovery(...ports: readonly unknown[]): object {
  return { discovery: { visibility: 'FRAMEWORK', ports: { ports } } }
}

const ranges = (name: string, ...pairs: readonly (readonly [number, number])[]) => ({
  name,
  type: 'RANGES',
  ranges: { range: pairs.map(([begin, end]) => ({ begin, end })) },
})

const legacy = (key: string, value: string) => ({
  labels: { labels: [{ key, value }] },
  resources: [ranges('cpus', [1, 9]), ranges('ports', [31000, 31001], [31005, 31005])],
})

const DOCKER = {
  container: {
    type: 'DOCKER',
    docker: { port_mappings: [{ host_port: 21768, container_port: 80, protocol: 'tcp' }] },
  },
}

const HOST = { 'network-scope': 'host' }
const VIP = { VIP_0: '/a:80' }

/** Each case has task fields, the ports as formatted by {@link portText}, and the skip reasons. */
const CASES: readonly (readonly [
  name: string,
  fields: object,
  ports: readonly string[],
  reasons?: readonly string[],
])[] = [
  ['no discovery: no ports', {}, []],
  [
    'labels that start with VIP or vip become sorted, distinct VIPs',
    discovery(
      discovered(
        80,
        { VIP_1: '/b:80', vip: '/a:80', VIP_c0ffee: '/b:80' },
        { VIPfoo: 'fd01:c::5:80', Vip_0: '/mixed:1', MY_VIP: '/other:1' },
      ),
    ),
    ['tcp 80 /a:80 /b:80 fd01:c::5:80'],
  ],
  [
    'invalid VIP values are passed on for the load balancer to validate',
    discovery(discovered(80, { VIP_0: 'missing-port' })),
    ['tcp 80 missing-port'],
  ],
  [
    'a label without a value is skipped, and the other labels are kept',
    discovery(discovered(80, { VIP_0: undefined, VIP_1: 7, VIP_2: '/a:80' })),
    ['tcp 80 /a:80'],
    ['label_value', 'label_value'],
  ],
  [
    'scope container means the task’s own port, scope host the agent’s',
    discovery(discovered(80, { 'network-scope': 'container' }), discovered(31000, HOST)),
    ['tcp host 31000', 'tcp 80'],
  ],
  [
    'an unknown scope invalidates all ports of the task, including mappings',
    { ...DOCKER, ...discovery(discovered(80, VIP), discovered(81, { 'network-scope': 'galaxy' })) },
    [],
    ['network_scope'],
  ],
  [
    'two scopes invalidate all ports of the task',
    discovery(discovered(80, HOST, HOST)),
    [],
    ['network_scope'],
  ],
  ['port number 0 is no port', discovery(discovered(0, VIP), discovered(81)), ['tcp 81']],
  [
    'an invalid number skips only that port',
    discovery(discovered(65536), discovered(undefined), discovered(1.5), discovered(81)),
    ['tcp 81'],
    ['port_number', 'port_number', 'port_number'],
  ],
  [
    'protocols are case-insensitive',
    discovery({ number: 53, protocol: 'UDP' }, { number: 53, protocol: 'Tcp' }),
    ['tcp 53', 'udp 53'],
  ],
  [
    'an unknown or absent protocol skips only that port',
    discovery({ number: 80, protocol: 'client' }, { number: 81 }, discovered(82)),
    ['tcp 82'],
    ['protocol', 'protocol'],
  ],
  [
    'a port that is not an object skips only that port',
    discovery('80', null, discovered(82)),
    ['tcp 82'],
    ['port_malformed', 'port_malformed'],
  ],
  [
    'a port list that is not an array drops the ports but keeps the task',
    { discovery: { ports: { ports: 80 } } },
    [],
    ['ports_malformed'],
  ],
  [
    'a mapping and a discovery port with the same host port are merged',
    { ...DOCKER, ...discovery(discovered(21768, VIP, HOST)) },
    ['tcp 80 host 21768 /a:80'],
  ],
  [
    'a mapping and a discovery port with the same container port are merged',
    { ...DOCKER, ...discovery({ ...discovered(80, VIP), name: 'http' }) },
    ['tcp 80 host 21768 http /a:80'],
  ],
  [
    'ports of different protocols are not merged',
    { ...DOCKER, ...discovery({ number: 80, protocol: 'udp' }) },
    ['tcp 80 host 21768', 'udp 80'],
  ],
  [
    'on the host network, including dual-stack, the host port becomes the port',
    {
      statuses: [statusMessage({}, [AGENT_IP, 'fd00::1'])],
      ...discovery(discovered(31000, HOST), discovered(31000, VIP)),
    },
    ['tcp 31000 /a:80'],
  ],
  [
    'a task label VIP_PORT2 means the third of the expanded ports',
    legacy('VIP_PORT2', 'tcp://1.2.3.4:5000'),
    ['tcp host 31005 1.2.3.4:5000'],
  ],
  [
    'task labels are case-insensitive and support udp',
    legacy('vip_Port1', 'udp://fd01:c::5:53'),
    ['udp host 31001 fd01:c::5:53'],
  ],
  ['a task label without scheme is skipped', legacy('VIP_PORT0', '/a:80'), [], ['label_value']],
  ['a task label without index is skipped', legacy('VIP_PORT', 'tcp://a:1'), [], ['label_value']],
  [
    'a task label beyond the ports is skipped',
    legacy('VIP_PORT3', 'tcp://a:1'),
    [],
    ['label_index'],
  ],
  [
    'a huge port range is not expanded',
    { ...legacy('VIP_PORT9', 'tcp://a:1'), resources: [ranges('ports', [1, 2 ** 52])] },
    ['tcp host 10 a:1'],
  ],
]

test.for(CASES)('ports of a task: %s', ([, fields, ports, reasons = []]) => {
  const { task, skipped } = read(taskMessage({ ...fields }))
  expect(task?.ports.map(portText)).toEqual(ports)
  expect(skipped.map((part) => part.reason)).toEqual(reasons)
})
