/**
 * Finds the container behind a port that Mesos or Nomad has published through Docker. Clients on the
 * same host need its address, because a connection that the load balancer has translated skips
 * Docker's NAT rule. Nomad does not report that address, and Mesos does not know whether the host's
 * other containers may reach it. This file performs no I/O.
 */

import type { PortUse } from '../../model/ingress.ts'
import { parseIp } from '../../model/ip.ts'
import { parseProtocol, toPort } from '../../model/port.ts'
import type { ReportedPort, ReportedTask } from '../../model/task.ts'
import type { ContainerSummary } from './api.ts'
import { type ContainerHost, classifyAddresses, NOMAD_ALLOCATION_LABEL } from './container.ts'

export type PortTarget = Required<Pick<ReportedPort, 'localAddresses' | 'localPort'>>

/**
 * The key includes the port's owner, which is a Nomad allocation or else a container's address. An
 * outdated list of containers therefore never applies to the next user of the port.
 */
function keyOf(owner: string | undefined, protocol: string, hostPort: unknown): string {
  return `${owner} ${protocol}/${hostPort}`
}

export function listPublishedPorts(
  { Labels, NetworkSettings, Ports }: ContainerSummary,
  surroundings: ContainerHost,
): (readonly [string, PortTarget])[] {
  const endpoints = NetworkSettings?.Networks
  const localAddresses = classifyAddresses(endpoints, surroundings).mappedAddresses
  const owner = Labels?.[NOMAD_ALLOCATION_LABEL] ?? Object.values(endpoints ?? {})[0]?.IPAddress
  return (Ports ?? []).flatMap(({ Type, PublicPort, PrivatePort }) => {
    const localPort = toPort(PrivatePort)
    if (!owner || !PublicPort || localPort === undefined) return []
    return [[keyOf(owner, Type, PublicPort), { localAddresses, localPort }] as const]
  })
}

export function listHostPorts({ Id, Names, Ports }: ContainerSummary): PortUse[] {
  const owner = `the container ${Names?.[0]?.replace(/^\//, '') ?? Id.slice(0, 12)}`
  return (Ports ?? []).flatMap(({ Type, PublicPort: port, IP }) => {
    const protocol = parseProtocol(Type)
    return protocol && port ? [{ protocol, port, address: parseIp(IP ?? ''), owner }] : []
  })
}

/** Adds the targets of its published ports to a task of Mesos or Nomad. */
export function withPortTargets(
  task: ReportedTask,
  targets: ReadonlyMap<string, PortTarget>,
): ReportedTask {
  if (task.runtime !== 'docker' || task.source === 'docker') return task
  const owner = task.source === 'nomad' ? task.sandbox?.id : task.addresses[0]
  const ports = task.ports.map((port) => ({
    ...port,
    ...targets.get(keyOf(owner, port.protocol, port.hostPort)),
  }))
  return { ...task, ports }
}
