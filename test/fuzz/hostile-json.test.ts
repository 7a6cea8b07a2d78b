/**
 * Fuzzes the decoders of JSON from peers, tasks and runtimes. Each case starts from a valid document
 * and replaces one or two of its values with values of a hostile type or size. Random bytes would
 * rarely get past the JSON parser.
 */
import fc from 'fast-check'
import { expect, test } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { decodeEntries } from '../../src/catalog/entries.ts'
import { parseCniArgs, parseCniConfig, parseCniRequest } from '../../src/cni/request.ts'
import { parseServicesFile } from '../../src/discovery/file/parser.ts'
import { parseAgentState } from '../../src/discovery/mesos/agent/state.ts'
import { parseMasterEvent } from '../../src/discovery/mesos/master/events.ts'
import { allocationToTasks, parseAllocation } from '../../src/discovery/nomad/allocation.ts'
import {
  decodeHostProbeReport,
  decodeProberAnnouncement,
} from '../../src/gossip/host-probes/records.ts'
import { decodeBackends, decodeEntry } from '../../src/ingress/records.ts'
import { buildTaskBackends } from '../../src/l4lb/labels/local-backends.ts'
import { parseTask } from '../../src/model/vip-binding.ts'
import { decodeSummary } from '../../src/monitor/node-summary.ts'
import { addPeerCounts } from '../../src/monitor/traffic/counts.ts'
import { Manifest } from '../../src/overlay/networks/registry.ts'
import { decodeVtep } from '../../src/overlay/peers/peer.ts'
import {
  decodeStoreRecord,
  formatStoreLocation,
  locationOf,
} from '../../src/overlay/store/placement.ts'
import { parseLease, parseOwner } from '../../src/overlay/subnets/schema.ts'
import { allocationOf } from '../discovery/nomad/fake-nomad.ts'
import { ip, nodeId, RULES } from '../l4lb/records.ts'

/** JSON text, because an object literal cannot express `__proto__` as a key or a number beyond 2^1024. */
const HOSTILE_VALUES = [
  ...['null', 'true', '-1', '0.5', '1e999', '9007199254740993', '""', '[]', '{}', '[null]'],
  '{"toString":0,"valueOf":0}',
  '[{"toString":0}]',
  '{"constructor":{"name":{"toString":0}}}',
  '{"__proto__":{"isPolluted":true},"length":1e9}',
  ...['"__proto__"', '"constructor"', '"\\ud800"', '"\\n\\u001b[2J"', '"::ffff:127.0.0.1"'],
  JSON.stringify('a.'.repeat(20_000)),
  `${'['.repeat(20_000)}${']'.repeat(20_000)}`,
]

/** Serializes a document, with the values at the given depth-first positions replaced. */
function mutate(document: unknown, replacements: ReadonlyMap<number, string>) {
  let position = 0
  const write = (value: unknown): string => {
    const replacement = replacements.get(position++)
    if (replacement !== undefined) return replacement
    if (typeof value !== 'object' || value === null) return JSON.stringify(value)
    if (Array.isArray(value)) return `[${value.map(write).join()}]`
    return `{${Object.entries(value).map(([key, field]) => `"${key}":${write(field)}`)}}`
  }
  const text = write(document)
  return { text, valueCount: position }
}

function recordOf(text: string) {
  return { node: nodeId(2), kind: 0, schema: 1, key: '', value: Buffer.from(text) }
}

/** Wraps a decoder that rejects its input by throwing a `NavstarError`. */
function mayReject(decode: (text: string) => unknown) {
  return (text: string) => {
    try {
      return decode(text)
    } catch (error) {
      if (error instanceof NavstarError) return undefined
      throw error
    }
  }
}

const LABELS = {
  labels: [
    { key: 'VIP_0', value: '/web:80' },
    { key: 'VIP_0_DRAIN', value: '5' },
  ],
}
const NETWORK_INFO = {
  ip_addresses: [{ ip_address: '9.0.1.5' }],
  port_mappings: [{ host_port: 31_000, container_port: 80, protocol: 'tcp' }],
  labels: LABELS,
}
const MESOS_TASK = {
  task_id: { value: 'web.1' },
  framework_id: { value: 'f' },
  agent_id: { value: 'a-S1' },
  name: 'web',
  state: 'TASK_RUNNING',
  labels: { labels: [{ key: 'VIP_PORT0', value: 'tcp://10.1.2.3:80' }] },
  resources: [{ name: 'ports', ranges: { range: [{ begin: 31_000, end: 31_001 }] } }],
  container: { type: 'MESOS', network_infos: [NETWORK_INFO] },
  discovery: { ports: { ports: [{ number: 80, name: 'http', protocol: 'tcp', labels: LABELS }] } },
  statuses: [
    { state: 'TASK_RUNNING', healthy: true, container_status: { network_infos: [NETWORK_INFO] } },
  ],
}
const ENDPOINT = 'tcp/10.0.0.1:80'
const NETWORK_ID = '3f9a01c2d5e6f708'

function decodeCniConfiguration(text: string) {
  return parseCniArgs(parseCniConfig(text), '')
}

/** The caller of `parseAllocation` handles any error, but the conversion must not throw. */
function decodeNomadAllocation(text: string) {
  let allocation: ReturnType<typeof parseAllocation>
  try {
    allocation = parseAllocation(JSON.parse(text))
  } catch {
    return undefined
  }
  return allocationToTasks(allocation, [], new Map()).map((task) =>
    buildTaskBackends(parseTask(task, ip('10.0.0.1')), { rules: RULES }),
  )
}

const TARGETS: readonly (readonly [
  name: string,
  valid: unknown,
  decode: (text: string) => unknown,
])[] = [
  ['Nomad allocation', allocationOf(), decodeNomadAllocation],
  [
    'VTEP record',
    {
      nodeIp: '10.0.0.2',
      address: '44.128.0.2',
      address6: 'fd01:a::2',
      mac: '02:00:00:00:00:02',
      leases: [
        {
          network: 'dcos',
          id: NETWORK_ID,
          index: 1,
          version: 1,
          subnets: ['9.0.1.0/24'],
          used: 1,
          free: 1,
          leaked: 0,
        },
      ],
    },
    (text) => decodeVtep(recordOf(text)).peer,
  ],
  ...[{ node: nodeId(2), address: '10.0.0.2' }, { zooKeeper: 'zk://u:p@a/navstar' }].map(
    (target) =>
      [
        `store record with ${Object.keys(target)[0]}`,
        {
          kind: 'node',
          location: 'node://10.0.0.2',
          id: NETWORK_ID,
          placement: { id: NETWORK_ID, moves: 1, generation: 0, origin: 'a', target, future: 1 },
          service: { epoch: 'k', isServing: true, changes: { '': 1 } },
        },
        (text: string) => {
          const { placement } = decodeStoreRecord(recordOf(text)) ?? {}
          return (
            placement && [formatStoreLocation(locationOf(placement)), JSON.stringify(placement)]
          )
        },
      ] as const,
  ),
  [
    'catalog record',
    {
      routes: [{ name: 'web.docker', port: 80, tags: ['traefik.enable=true'], replicas: 1 }],
      targets: [{ endpoint: '9.0.1.5:80', task: 'web', namespace: 'docker', labels: { a: 'b' } }],
    },
    (text) => decodeEntries(recordOf(text)),
  ],
  [
    'record of an entry host',
    {
      ports: [[80, 90]],
      addresses: ['10.0.0.2'],
      claims: [
        {
          service: 's',
          target: '80',
          sinceMs: 1,
          endpoints: ['10.0.0.2:80'],
          masqueraded: [{ backend: 'b', reason: 'r' }],
        },
      ],
      floating: [{ address: '10.0.0.50', state: 'held' }],
      isEligible: true,
      macs: ['02:00:00:00:00:02'],
    },
    decodeEntry,
  ],
  [
    'record of published backends',
    {
      returnsTo: ['02:00:00:00:00:01'],
      prefixes: ['10.0.0.0/24'],
      paths: [['tcp/9.0.1.5/80', 'overlay']],
    },
    decodeBackends,
  ],
  ['prober record', { stoppedIncarnation: 1 }, (text) => decodeProberAnnouncement(recordOf(text))],
  [
    'probe report',
    {
      incarnation: 1,
      version: 1,
      isReachable: true,
      isAssigned: true,
      failing: [ENDPOINT],
      gone: [[ENDPOINT, 'dead']],
      answering: [ENDPOINT],
    },
    (text) => decodeHostProbeReport(recordOf(text)),
  ],
  [
    'node summary',
    {
      hostname: 'h',
      zone: 'z',
      version: '1',
      dataplane: 'ebpf',
      problems: [{ part: 'dataplane', message: 'm', sinceMs: 1 }],
      failing: [{ service: 's', percent: 5, sinceMs: 1 }],
      drains: [{ target: 'host', sinceMs: 1 }],
    },
    (text) => decodeSummary(recordOf(text), 2),
  ],
  [
    'traffic response',
    [['web', { requests: 1, failures: 1, open: 1, times: { 3: 1 } }]],
    (text) => {
      const totals = new Map()
      addPeerCounts(totals, JSON.parse(text))
      return totals
    },
  ],
  [
    'network document',
    {
      networks: { dcos: { id: NETWORK_ID, subnets: ['9.0.0.0/8/24'], isolated: true, mtu: 1400 } },
    },
    mayReject((text) => Manifest.parse(text)),
  ],
  ['lease', { life: 'a', holds: { [NETWORK_ID]: [1] }, frees: {} }, parseLease],
  ['subnet owner', { node: nodeId(1) }, parseOwner],
  [
    'Mesos agent state',
    {
      type: 'GET_STATE',
      get_state: {
        get_tasks: { launched_tasks: [MESOS_TASK] },
        get_frameworks: {
          frameworks: [
            { framework_info: { id: { value: 'f' }, name: 'marathon', hostname: '10.0.0.9' } },
          ],
        },
      },
    },
    mayReject((text) => {
      const { tasks } = parseAgentState(text, ip('10.0.0.1'))
      return [...tasks.values()].map((task) =>
        buildTaskBackends(parseTask(task, ip('10.0.0.1')), { rules: RULES }),
      )
    }),
  ],
  [
    'Mesos master event',
    { type: 'TASK_ADDED', task_added: { task: MESOS_TASK } },
    mayReject((text) => parseMasterEvent(Buffer.from(text))),
  ],
  [
    'CNI request',
    {
      protocol: 1,
      verb: 'ADD',
      environment: { CNI_IFNAME: 'eth0' },
      configuration: '{}',
      hostInterface: 'v',
    },
    mayReject(parseCniRequest),
  ],
  [
    'CNI configuration of Mesos',
    {
      cniVersion: '1.0.0',
      name: 'dcos',
      ipam: {},
      args: { 'org.apache.mesos': { network_info: NETWORK_INFO } },
    },
    mayReject(decodeCniConfiguration),
  ],
  [
    'CNI configuration of other runtimes',
    {
      name: 'dcos',
      runtimeConfig: {
        ips: ['9.0.1.5'],
        portMappings: [{ hostPort: 1, containerPort: 1, protocol: 'udp', hostIP: '::' }],
      },
    },
    mayReject(decodeCniConfiguration),
  ],
]

test.for(TARGETS)('the decoder of a %s survives hostile JSON', ([, valid, decode]) => {
  const { text, valueCount } = mutate(valid, new Map())
  expect(decode(text)).toBeDefined()
  const check = (...replacements: readonly (readonly [number, string])[]) =>
    void decode(mutate(valid, new Map(replacements)).text)
  for (let position = 0; position < valueCount; position++)
    for (const value of HOSTILE_VALUES) check([position, value])
  const anyValue = fc.oneof(fc.constantFrom(...HOSTILE_VALUES), fc.json())
  const anyReplacement = fc.tuple(fc.nat(valueCount - 1), anyValue)
  fc.assert(
    fc.property(anyReplacement, anyReplacement, (one, other) => check(one, other)),
    { numRuns: 200 },
  )
  expect({}).not.toHaveProperty('isPolluted')
})

test('the parser of the services file rejects hostile values with an error', async () => {
  const service = {
    name: 'web',
    port: 80,
    protocol: 'tcp',
    backends: ['10.0.0.5:80', 'db:80'],
    framework: 'marathon',
    label: '/web',
    drain: 5,
    labels: { 'traefik.enable': true },
  }
  const valid = { services: [service] }
  for (let position = 0; position < mutate(valid, new Map()).valueCount; position++) {
    for (const value of HOSTILE_VALUES.slice(0, -1)) {
      const { text } = mutate(valid, new Map([[position, value]]))
      const result = await parseServicesFile(text, 'services.yaml').catch((error: Error) => error)
      if (result instanceof Error)
        expect(result.message, text.slice(0, 200)).toContain('services.yaml')
    }
  }
})
