/** What a connection test reads from the other components. The API's routes supply it. */
import type { Clock } from '../base/clock.ts'
import type { Probe, ProbeResult } from '../kernel/probe.ts'
import type { Attachment } from '../model/attachment.ts'
import type { BackendRecord } from '../model/backend.ts'
import type { BackendRow, NodeRow, ServiceRow } from '../model/cluster-view.ts'
import type { IngressView } from '../model/ingress.ts'
import type { Ip } from '../model/ip.ts'
import type { NodeId, RpcRequest } from '../model/node.ts'
import type { Protocol } from '../model/port.ts'
import type { Task, UnresolvedBackend } from '../model/task.ts'
import type { Service } from '../model/vip.ts'

/** The address, port and protocol to which a client connects. */
export interface Destination {
  readonly address: Ip
  readonly port: number
  readonly protocol: Protocol
}

/** The tasks and containers of this node. */
export interface LocalWorkloads {
  readonly nodeIp: () => Ip | undefined
  readonly tasks: () => Iterable<Task>
  readonly backends: () => Iterable<BackendRecord>
  readonly unresolvedBackends: () => readonly UnresolvedBackend[]
  readonly attachments: () => Iterable<Attachment>
  /** Finds a running container of Docker or Podman by name or id, even one that is no task. */
  readonly findContainer: (
    name: string,
  ) => Promise<{ readonly name: string; readonly pid: number } | undefined>
}

/** The health of the cluster, as the monitor evaluates it. */
export interface ClusterState {
  readonly services: readonly ServiceRow[]
  readonly nodes: readonly NodeRow[]
  recordsOf(service: string): readonly BackendRecord[]
  /** Describes the hosts of these backends on which clients bypass the VIP. */
  listBypasses(records: readonly BackendRecord[]): readonly string[]
  backendsOf(service: string): readonly Pick<BackendRow, 'address' | 'state' | 'reason'>[]
}

/** The verdict of the overlay's rules on a packet. */
export interface PolicyVerdict {
  readonly passes: boolean
  readonly reason: string
  readonly fromNetwork: string | undefined
  readonly toNetwork: string | undefined
  /** The node that has the destination address, if it is known. */
  readonly node: NodeId | undefined
}

export interface ConnectInputs {
  readonly clock: Clock
  readonly self: NodeId
  readonly local: LocalWorkloads
  /** The DNS zone of named VIPs, and the domain of short names if the cluster has one. */
  readonly dns: { readonly zone: string; readonly domain: string | undefined }
  /** Returns true for an address at which navstar answers DNS queries. */
  readonly isOwnResolver: (address: Ip) => boolean
  readonly isVipAddress: (address: Ip) => boolean
  /** Returns the services that this node programs into the kernel. */
  readonly services: () => Iterable<Service>
  readonly describeIngress: () => IngressView
  readonly assess: () => Promise<ClusterState>
  /** Returns the services that have lost their last backend, by id, even those that no client calls. */
  readonly lostServices: () => ReadonlyMap<string, { readonly tasks: readonly string[] }>
  /** True if connections to the ports of other hosts pass through WireGuard, like the tunnel's. */
  readonly isEncrypted: () => boolean
  /** Sends a read-only request to the nodes until `onAnswer` returns true. Answers are not validated. */
  readonly askAll: (
    request: RpcRequest,
    onAnswer: (host: string, answer: unknown) => boolean,
  ) => Promise<void>
  /** Returns the reason why this node does not see the rest of the cluster, if that is so. */
  readonly whyAlone: () => string | undefined
  /** Returns undefined on a node without overlay networks. */
  readonly checkPolicy: (from: Ip, to: Destination) => PolicyVerdict | undefined
  /** Returns the address of a node's end of the VXLAN tunnel, with a TCP port that is open there. */
  readonly findTunnelEnd: (node: NodeId) => Destination | undefined
  /** Sends a read-only request to a node, which may be this one. The answer is not validated. */
  readonly call: (node: NodeId, request: RpcRequest) => Promise<unknown>
  readonly probe: (namespacePath: string | undefined, probe: Probe) => Promise<ProbeResult>
}
