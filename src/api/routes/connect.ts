/**
 * The routes behind `navstar connect`. A GET tests a service from the responding host. A POST, which
 * needs the write token, may name any destination and any client in the cluster. This file finds the
 * client's node, and connects the component `connect` to the others.
 */
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import { formatList } from '../../base/text.ts'
import {
  type ConnectInputs,
  ConnectionTester,
  type PolicyVerdict,
  parseConnectReport,
  parseConnectRequest,
} from '../../connect/connect.ts'
import { listResolverEndpoints } from '../../dns/dns.ts'
import { sendProbe } from '../../kernel/probe.ts'
import { cidrContains } from '../../model/cidr.ts'
import type { ConnectReport, ConnectRequest } from '../../model/connect-view.ts'
import type { NodeId } from '../../model/node.ts'
import { askNodes, type ClusterMonitor } from '../../monitor/monitor.ts'
import type { PacketVerdict } from '../../overlay/overlay.ts'
import type { Components } from '../components.ts'
import type { ApiRoutes } from '../route.ts'
import { describeIngress } from './cluster.ts'
import { describeJoinProblem } from './nodes.ts'
import { rankNodesByTask } from './tasks.ts'

/** A test takes up to 9 s for dead name servers, 5 s for a dead host and 5 s for an MTU search. */
const REMOTE_TEST_TIMEOUT_MS = 25_000

/** Returns the routes, and registers the handlers for the requests and orders of peers. */
export function connectRoutes(components: Components, monitor: ClusterMonitor): ApiRoutes {
  const { gossip } = components
  const tester = new ConnectionTester(toConnectInputs(components, monitor))
  const { rpc } = gossip
  const named = v.object({ name: v.string() })
  rpc.define('find-client', named, ({ name }) => tester.hasClient(name))
  rpc.define('find-local-backend', named, ({ name }) => tester.findLocalBackend(name))
  rpc.define('find-unresolved-backend', named, ({ name }) => tester.findUnresolvedBackend(name))
  rpc.define('inspect-backend', v.unknown(), (request) => tester.inspect(request))
  const test = (request: unknown) => tester.test(parseConnectRequest(request), 'operator')
  rpc.define('connect', v.unknown(), test, 'logged')
  const testOn = async (node: NodeId, request: ConnectRequest): Promise<ConnectReport> => {
    if (node === gossip.self) return tester.test(request, 'operator')
    const order = { kind: 'connect', ...request }
    return parseConnectReport(await monitor.call(node, order, REMOTE_TEST_TIMEOUT_MS))
  }
  return {
    '/v1/navstar/connect': async (query) => {
      if (query.has('from')) {
        throw new NavstarError('ADMIN_TOKEN_NEEDED', {
          attempt: 'test a connection',
          cause: 'only a POST may name a client',
        })
      }
      return tester.test(parseConnectRequest({ target: query.get('target') }), 'reader')
    },
    'POST /v1/navstar/connect': async (_query, body) => {
      const { target, from } = parseConnectRequest(body)
      if (from === undefined) return testOn(gossip.self, { target })
      const host = findNodeOrUndefined(monitor, from)
      if (host !== undefined) return testOn(host, { target })
      return testOn(await findNodeOfClient(components, monitor, from), { target, from })
    },
  }
}

function findNodeOrUndefined(monitor: ClusterMonitor, name: string): NodeId | undefined {
  try {
    return monitor.findNode(name)
  } catch {
    return undefined
  }
}

/** Of several clients with that name, one on this node is preferred. @throws NavstarError `TASK_UNKNOWN` */
async function findNodeOfClient(
  components: Components,
  monitor: ClusterMonitor,
  name: string,
): Promise<NodeId> {
  const request = { kind: 'find-client', name }
  const [self, ...others] = rankNodesByTask(components, monitor, name.toLowerCase())
  if (self !== undefined && (await monitor.call(self, request)) === true) return self
  const found = new Set<NodeId>()
  const missing = await askNodes(monitor, others, {
    request,
    onAnswer: (node, answer) => answer === true && found.add(node),
    isDone: () => found.size > 0,
  })
  const node = others.find((each) => found.has(each))
  if (node !== undefined) return node
  const silent = formatList(missing.map(({ host, reason }) => `${host} (${reason})`))
  throw new NavstarError('TASK_UNKNOWN', {
    attempt: `find client '${name.slice(0, 120)}'`,
    ...(silent && { cause: `it may run on a host that did not answer: ${silent}` }),
  })
}

function toConnectInputs(components: Components, monitor: ClusterMonitor): ConnectInputs {
  const { clock, config, gossip, l4lb, overlay } = components
  const resolvers = Object.values(listResolverEndpoints({ listen: config.dns.listen })).flat()
  return {
    clock,
    self: gossip.self,
    local: toWorkloads(components),
    dns: { zone: config.dns.zone, domain: config.dns.domain },
    isOwnResolver: (address) => resolvers.some((each) => each.address === address),
    isVipAddress: (address) => config.l4lb.ranges.some((range) => cidrContains(range, address)),
    services: () => l4lb.services.snapshot.rows.values(),
    describeIngress: () => describeIngress(components, monitor),
    assess: () => monitor.assess(),
    lostServices: () => monitor.inventory.lost.byId,
    askAll: async (request, onAnswer) => {
      let isDone = false
      const alive = [...monitor.inventory.nodes].filter(([, { state }]) => state === 'alive')
      await askNodes(
        monitor,
        alive.map(([id]) => id),
        {
          request,
          onAnswer: (node, answer) => {
            isDone ||= onAnswer(monitor.inventory.hostOf(node), answer)
          },
          isDone: () => isDone,
        },
      )
    },
    whyAlone: () => describeLoneNode(gossip),
    checkPolicy: (from, { address, port, protocol }) => {
      const explanation = overlay?.policy.explain({ from, to: address, port, protocol })
      return explanation && toPolicyVerdict(explanation, gossip.self)
    },
    findTunnelEnd: (node) => {
      const address = overlay?.peers.peers.snapshot.rows.get(node)?.address
      const port = gossip.members.snapshot.rows.get(node)?.endpoint.port
      return address && port ? { address, port, protocol: 'tcp' } : undefined
    },
    isEncrypted: () => overlay?.encryption?.status().state === 'on',
    call: (node, request) => monitor.call(node, request),
    probe: sendProbe,
  }
}

/** A node knows that its seeds do not answer only after some seconds. Until then, it is still joining. */
function describeLoneNode(gossip: Components['gossip']): string | undefined {
  const problem = describeJoinProblem(gossip)
  if (problem !== undefined) return problem
  if (gossip.isIsolated()) return 'no other node answers'
  return gossip.records.snapshot.isComplete ? undefined : 'it has not finished joining the cluster'
}

function toPolicyVerdict(
  explanation: PacketVerdict & { readonly reason: string },
  self: NodeId,
): PolicyVerdict {
  const { passes, reason, from, to } = explanation
  return {
    passes,
    reason,
    fromNetwork: from.network?.name,
    toNetwork: to.network?.name,
    node: to.node === 'here' ? self : to.node,
  }
}

/** Returns this node's tasks, backends and containers. */
export function toWorkloads({ discovery, l4lb, overlay }: Components): ConnectInputs['local'] {
  return {
    nodeIp: discovery.nodeIp,
    tasks: () => discovery.tasks.snapshot.rows.values(),
    backends: () => l4lb.localBackends.snapshot.rows.values(),
    unresolvedBackends: () => discovery.services.listUnresolved(),
    attachments: () => overlay?.addresses.attachments.snapshot.rows.values() ?? [],
    findContainer: (name) => discovery.docker.findContainer(name),
  }
}
