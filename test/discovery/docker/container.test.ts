import { expect, test } from 'vitest'
import type { DockerContainer, DockerLabels } from '../../../src/discovery/docker/docker.ts'
import { containerToTask, isStopSignal } from '../../../src/discovery/docker/docker.ts'
import { buildTaskBackends } from '../../../src/l4lb/labels/local-backends.ts'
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
    const task = containerToTask(given, false)
    const rules = { refusalOf: () => undefined, backendRefusalOf: () => undefined }
    const { records = [], problems = [] } = task
      ? buildTaskBackends({ ...task, agentIp: ip('10.0.0.1') }, { rules })
      : {}
    const backends = records.map(({ protocol, address, port, drainReason = '' }) =>
      `${protocol} ${address}:${port} ${drainReason}`.trim(),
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
])('with stop signal %j, signal %s stops: %s', (StopSignal, signal, expected) => {
  expect(isStopSignal({ ...WEB, Config: { ...WEB.Config, StopSignal } }, signal)).toBe(expected)
})
