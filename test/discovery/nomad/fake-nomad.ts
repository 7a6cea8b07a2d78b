/** Allocations in the form of Nomad's API, and a server that answers like a Nomad client. */
import { once } from 'node:events'
import type { ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { onTestFinished } from 'vitest'
import { http } from '../../../src/base/net.ts'
import { LOOPBACK } from '../../loopback.ts'

export const STARTED_SECONDS = 1_767_225_600
export const RUNNING = { State: 'running', StartedAt: '2026-01-01T00:00:00.5Z', Events: [] }
export const CHECKED = { Checks: [{ Interval: 1e9 }] }

/** The fields that differ from those of a running allocation with the group service `web`. */
export interface AllocationChanges {
  readonly allocation?: object
  readonly group?: object
  readonly service?: object
  readonly mode?: string
}

export function allocationOf({
  allocation,
  group,
  service,
  mode = 'host',
}: AllocationChanges = {}) {
  const Services = [
    { Name: 'web', Provider: 'nomad', PortLabel: 'http', Tags: ['VIP_0=/web:80'], ...service },
  ]
  const Tasks = [{ Name: 'server', Driver: 'exec' }]
  return {
    ID: 'a1',
    Name: 'shop.front[3]',
    Namespace: 'default',
    TaskGroup: 'front',
    DesiredStatus: 'run',
    ClientStatus: 'running',
    TaskStates: { server: RUNNING },
    NetworkStatus: mode === 'host' ? null : { Address: '9.0.1.5', AddressIPv6: 'fd01:b::5' },
    AllocatedResources: {
      Shared: { Ports: [{ Label: 'http', Value: 20_000, To: 8080, HostIP: '10.0.0.1' }] },
    },
    Job: {
      ID: 'shop',
      Name: 'shop',
      Meta: { tier: 'gold' },
      TaskGroups: [{ Name: 'front', Networks: [{ Mode: mode }], Services, Tasks, ...group }],
    },
    ...allocation,
  }
}

export function checkResult(Status: string, Timestamp: number = STARTED_SECONDS) {
  return { Service: 'web', Status, Timestamp }
}

/** The state of the fake client. Change it with `update`, which ends the blocking queries. */
export interface FakeNomadState {
  allocations: readonly object[]
  /** The check result of each allocation that the client has, or a status code to fail with. */
  checks: Readonly<Record<string, string | number>>
  token: string
  namespaces: readonly string[]
  mayReadJobs: boolean
  isClient: boolean
  hasServers: boolean
}

type Reply = readonly [status: number, body: unknown]

function respond(state: FakeNomadState, path: string, token: unknown): Reply {
  const message = state.isClient ? 'ok' : 'client not enabled'
  if (path === '/v1/agent/health') return [200, { client: { message } }]
  if (token !== state.token) return [403, 'Permission denied']
  const check = state.checks[path.split('/')[4] ?? ''] ?? 404
  const replies: Record<string, Reply> = {
    agent: [200, { stats: { client: { node_id: 'n1' } }, config: {} }],
    namespaces: [200, state.namespaces.map((Name) => ({ Name }))],
    job: [state.mayReadJobs ? 404 : 403, ''],
    node: state.hasServers ? [200, state.allocations] : [500, 'No cluster leader'],
    client: typeof check === 'number' ? [check, ''] : [200, { c1: checkResult(check) }],
  }
  return replies[path.split('/')[2] ?? ''] ?? [404, '']
}

export async function startFakeNomad(initial: Partial<FakeNomadState> = {}) {
  const state: FakeNomadState = {
    ...{ allocations: [], checks: {}, token: 'secret', namespaces: ['default'] },
    ...{ isClient: true, mayReadJobs: true, hasServers: true, ...initial },
  }
  let index = 1
  const blocked: (() => void)[] = []
  const server = http.createServer((request, response: ServerResponse) => {
    const url = new URL(request.url ?? '', 'http://nomad')
    const send = () => {
      const [status, body] = respond(state, url.pathname, request.headers['x-nomad-token'])
      response.writeHead(status, { 'x-nomad-index': index }).end(JSON.stringify(body))
    }
    if (Number(url.searchParams.get('index')) >= index) blocked.push(send)
    else send()
  })
  const stop = () => {
    server.close()
    server.closeAllConnections()
  }
  onTestFinished(stop)
  await once(server.listen(0, LOOPBACK), 'listening')
  const update = (changes: Partial<FakeNomadState>) => {
    Object.assign(state, changes)
    index++
    for (const send of blocked.splice(0)) send()
  }
  return { url: `http://${LOOPBACK}:${(server.address() as AddressInfo).port}`, update, stop }
}
