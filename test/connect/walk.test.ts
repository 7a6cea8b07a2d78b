/** Runs connection tests against a scripted network, and checks the cause that each one names. */
import { decode, encode } from 'dns-packet'
import { describe, expect, it } from 'vitest'
import type { ClusterState, ConnectInputs } from '../../src/connect/inputs.ts'
import type { Client } from '../../src/connect/namespaces.ts'
import { parseTarget } from '../../src/connect/target.ts'
import { testConnection } from '../../src/connect/walk.ts'
import type { Probe, ProbeResult } from '../../src/kernel/probe.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { NodeId } from '../../src/model/node.ts'
import type { Service } from '../../src/model/vip.ts'
import { tickClock } from '../tick-clock.ts'

const ZONE = 'l4lb.test'
const WEB = `web.docker.${ZONE}`
const VIP = '11.0.0.1'
const BACKEND = { address: '9.0.2.2', port: 8080, protocol: 'tcp' }
const CONTAINER: Client = {
  kind: 'container',
  name: 'app',
  namespace: { path: '/app', pid: undefined },
}
const HOST: Client = {
  kind: 'host',
  name: '10.0.0.1',
  namespace: { path: undefined, pid: undefined },
}
const NXDOMAIN = 3

const CLUSTER = {
  services: [{ id: 'web.docker:80' }],
  nodes: [
    { id: 'one', host: '10.0.0.1', state: 'alive', isSelf: true, problems: [] },
    { id: 'two', host: '10.0.0.2', state: 'alive', isSelf: false, problems: [] },
  ],
  listBypasses: () => [],
  recordsOf: () => [{ ...BACKEND, taskKey: 'docker/web-1', node: 'two', weight: 1 }],
  backendsOf: () => [{ address: '9.0.2.2:8080', state: 'active' }],
} as unknown as ClusterState

/** A network in which only the full name of `web` resolves, and every connection succeeds. */
function answer(probe: Probe): ProbeResult {
  const success = { durationUs: 1, reply: [] }
  if (probe.kind === 'route') return { ...success, source: '9.0.1.2' as Ip }
  if (probe.kind !== 'udp') return success
  const { id, questions = [] } = decode(Buffer.from(probe.payload))
  const isKnown = questions[0]?.name === WEB
  const answers = isKnown ? [{ type: 'A' as const, name: WEB, data: VIP }] : []
  const flags = isKnown ? 0 : NXDOMAIN
  return { ...success, reply: [...encode({ type: 'response', id, flags, questions, answers })] }
}

/** Returns a probe function for which the probes of the given kinds fail. */
function failing(error: string, ...kinds: readonly Probe['kind'][]): ConnectInputs['probe'] {
  return async (namespacePath, probe) =>
    namespacePath !== undefined && kinds.includes(probe.kind)
      ? { error, durationUs: 1, reply: [] }
      : answer(probe)
}

/** Returns the causes that prevent the connection, each as `code: message fix`. */
async function diagnose(
  target: string,
  changes: Partial<ConnectInputs> = {},
  client = CONTAINER,
): Promise<string[]> {
  const service = {
    name: 'web.docker',
    address: VIP,
    port: 80,
    protocol: 'tcp',
    backends: [BACKEND],
  }
  const inputs: ConnectInputs = {
    clock: tickClock,
    self: 'one' as NodeId,
    local: {
      nodeIp: () => '10.0.0.1' as Ip,
      tasks: () => [],
      backends: () => [],
      unresolvedBackends: () => [],
      attachments: () => [],
      findContainer: async () => undefined,
    },
    dns: { zone: ZONE, domain: undefined },
    isOwnResolver: () => true,
    isVipAddress: (address) => address.startsWith('11.'),
    services: () => [service as unknown as Service],
    assess: async () => CLUSTER,
    lostServices: () => new Map(),
    askAll: async () => undefined,
    whyAlone: () => undefined,
    checkPolicy: () => undefined,
    describeIngress: () => ({ entryHosts: [], floating: [], publications: [] }),
    findTunnelEnd: () => undefined,
    isEncrypted: () => false,
    call: async () => ({
      port: BACKEND.port,
      listeners: [{ address: '0.0.0.0', port: BACKEND.port, pendingConnections: 0 }],
      addresses: [BACKEND.address],
      hasNamespace: true,
      isReachableLocally: true,
    }),
    probe: async (_namespacePath, probe) => answer(probe),
    ...changes,
  }
  const options = { target: parseTarget(target), mayLeaveServices: true }
  const { causes } = await testConnection(inputs, client, options)
  return causes.flatMap(({ code, isWarning, message, fix }) =>
    isWarning ? [] : `${code}: ${message} ${fix}`,
  )
}

const matching = (pattern: RegExp) => [expect.stringMatching(pattern)]

describe('a name that does not resolve', () => {
  it('is a failure for a container, although the full name works', async () => {
    expect(await diagnose(`${WEB}:80`)).toEqual([])
    expect(await diagnose('web:80')).toEqual(matching(/^short-name: .*cannot resolve web,/))
  })

  it('is a failure on a host only if the cluster has short names', async () => {
    const dns = { zone: ZONE, domain: 'navstar.internal' }
    expect(await diagnose('web:80', {}, HOST)).toEqual([])
    expect(await diagnose('web:80', { dns }, HOST)).toEqual(matching(/^short-name/))
  })

  it('is no failure if it is the id of a service', async () => {
    expect(await diagnose('web.docker:80')).toEqual([])
  })

  it('is no typo if its service has lost its tasks and is no longer called', async () => {
    const lostServices = () => new Map([['wep.docker:80', { tasks: ['wep-1'] }]])
    expect(await diagnose('wep:80')).toEqual(matching(/^typo: .*Did you mean web\?/))
    for (const name of ['wep', `wep.docker.${ZONE}`])
      expect(await diagnose(`${name}:80`, { lostServices })).toEqual(
        matching(/^no-backend: .*wep-1/),
      )
  })

  it('is no typo if another host serves it only to itself', async () => {
    const askAll: ConnectInputs['askAll'] = async (_request, onAnswer) => {
      onAnswer('10.0.0.1', null)
      onAnswer('10.0.0.2', { task: 'wep-1', port: 80 })
    }
    expect(await diagnose('wep:80', { askAll })).toEqual(
      matching(/^unpublished: .*wep-1.*10\.0\.0\.2.*-p 80/),
    )
  })

  it('does not resemble a service because of their common zone', async () => {
    expect(await diagnose(`wbe.docker.${ZONE}:80`)).toEqual(matching(/^typo/))
    expect(await diagnose(`db.docker.${ZONE}:80`)).toEqual(matching(/^unknown-name/))
  })
})

describe('a connection that fails', () => {
  it('blames a firewall if the backend listens but does not answer', async () => {
    const probe = failing('ETIMEDOUT', 'tcp')
    expect(await diagnose(`${WEB}:80`, { probe })).toEqual(matching(/^firewall/))
  })

  it('blames neither DNS nor a firewall for a client without a route', async () => {
    const probe = failing('ENETUNREACH', 'route', 'tcp', 'udp')
    const causes = await diagnose(`${WEB}:80`, { probe })
    expect(new Set(causes.map((cause) => cause.split(':')[0]))).toEqual(new Set(['no-route']))
  })

  it('blames the server if it closes an established connection', async () => {
    const probe = failing('ECONNRESET', 'tcp')
    expect(await diagnose(`${WEB}:80`, { probe })).toEqual(matching(/^closed: Task web-1/))
  })

  it('says that the loopback address of a container is not its host', async () => {
    const probe = failing('ECONNREFUSED', 'tcp')
    expect(await diagnose('127.0.0.1:80', { probe })).toEqual(matching(/own container/))
  })

  it('names the last tasks of a literal VIP', async () => {
    const lostServices = () => new Map([['11.9.9.9:53/udp', { tasks: ['dns-1'] }]])
    expect(await diagnose('11.9.9.9:53', { lostServices })).toEqual(
      matching(/^no-backend: .*dns-1/),
    )
  })
})
