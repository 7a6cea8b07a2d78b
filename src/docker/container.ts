/** From a Docker container to a task. Its labels belong to no port, so each VIP has to find one. */
import { constants } from 'node:os'
import { isIpv4, isLoopback, isWildcard, parseIp } from '../model/ip.ts'
import { parsePort, parseProtocol } from '../model/port.ts'
import { vipsOf } from '../model/port-labels.ts'
import { type HostTask, type TaskHealth, type TaskPort, taskKeyOf } from '../model/task.ts'
import { splitVipLabel } from '../model/vip-label.ts'
import type { Binding, Container, Labels } from './api.ts'

const FRAMEWORK = 'docker'

type Place = Omit<TaskPort, 'vips' | 'vipOptions'>

/** Whether any label names a VIP. */
export function hasVips(labels: Labels | null): boolean {
  return vipsIn(labels).vips.length > 0
}

/** Whether a signal, by number, ends the container. Others, such as SIGHUP, only make it reload. */
export function isStopSignal({ Config }: Container, signal: string | undefined): boolean {
  const stop = (Config.StopSignal || 'TERM').toUpperCase().replace(/^SIG/, '')
  const numbers: Readonly<Record<string, number>> = constants.signals
  return [numbers[`SIG${stop}`] ?? Number(stop), constants.signals.SIGKILL].includes(Number(signal))
}

/** The task of a container; undefined when it does not run, or is a task of Mesos already. */
export function taskOf(container: Container, isStopping: boolean): HostTask | undefined {
  const { Id, Name, State, Config } = container
  // **Source:** Apache Mesos `src/docker/docker.cpp` sets it in every container.
  const isOfMesos = Config.Env?.some((entry) => entry.startsWith('MESOS_CONTAINER_NAME='))
  if (isOfMesos || !['running', 'paused'].includes(State.Status)) return undefined
  const id = Id.slice(0, 12)
  return {
    ...{ key: taskKeyOf(FRAMEWORK, id), id, frameworkId: FRAMEWORK, frameworkName: FRAMEWORK },
    ...{ name: Name.replace(/^\//, ''), runtime: 'docker', addresses: [] },
    phase: isStopping ? 'killing' : 'running',
    health: healthOf(container),
    ports: portsOf(container),
  }
}

function healthOf({ State: { Status, Health } }: Container): TaskHealth {
  if (Status === 'paused' || Health?.Status === 'unhealthy') return 'unhealthy'
  return Health?.Status === 'starting' ? 'unchecked' : 'healthy'
}

function vipsIn(labels: Labels | null): ReturnType<typeof vipsOf> {
  const pairs = Object.entries(labels ?? {}).map(([key, value]) => ({ key, value }))
  return vipsOf(pairs, () => undefined) // all values are text
}

function portsOf(container: Container): TaskPort[] {
  const { vips, vipOptions: all = [] } = vipsIn(container.Config.Labels)
  return [...new Set(vips)].flatMap((vip) => {
    const own = all.filter((label) => label.vip === vip)
    const named = own.filter(({ option }) => option.toUpperCase() === 'PORT')
    const vipOptions = own.filter((label) => !named.includes(label))
    const targets =
      named.length > 0 ? named.map(({ value }) => value) : [defaultTarget(container, vip)]
    return targets
      .flatMap((target) => placesOf(container, target))
      .map((place) => ({ ...place, vips: [vip], ...(vipOptions.length > 0 && { vipOptions }) }))
  })
}

/** The VIP's own port, unless the container does not expose it and publishes exactly one other. */
function defaultTarget({ NetworkSettings: { Ports } }: Container, vip: string): string {
  const own = splitVipLabel(vip).port
  const exposed = Object.keys(Ports ?? {})
  const numberOf = (key: string) => Number.parseInt(key, 10)
  const published = [...new Set(exposed.filter((key) => Ports?.[key]?.length).map(numberOf))]
  const isExposed = exposed.some((key) => numberOf(key) === own)
  return String(!isExposed && published.length === 1 ? published[0] : own)
}

/** @param target a port of the container, e.g. `80` or `53/udp` */
function placesOf({ HostConfig, NetworkSettings }: Container, target: string): Place[] {
  const [number = '', named] = target.split('/')
  const [port, protocol] = [parsePort(number), parseProtocol(named ?? 'tcp')]
  if (port === undefined || protocol === undefined)
    return [{ protocol: 'tcp', whyUnreachable: `'${target}' is no port such as 8080 or 53/udp` }]
  if (HostConfig.NetworkMode === 'host') return [{ protocol, port, hostPort: port }]
  const protocols = named === undefined ? (['tcp', 'udp'] as const) : [protocol]
  const places = protocols.flatMap((protocol) => {
    const bindings = NetworkSettings.Ports?.[`${port}/${protocol}`] ?? []
    return bindings.length === 0 ? [] : { protocol, port, ...hostSideOf(bindings) }
  })
  const whyUnreachable = `port ${target} is not published`
  return places.length > 0 ? places : [{ protocol, port, whyUnreachable }]
}

/** IPv4 first: Docker may publish a port under another number for IPv6. */
function hostSideOf(bindings: readonly Binding[]): Omit<Place, 'protocol'> {
  const usable = bindings.flatMap(({ HostIp, HostPort }) => {
    const [hostIp, hostPort] = [parseIp(HostIp || '0.0.0.0'), parsePort(HostPort)]
    return hostIp && hostPort && !isLoopback(hostIp) && hostIp !== '::' ? { hostIp, hostPort } : []
  })
  const best = usable.find(({ hostIp }) => isIpv4(hostIp)) ?? usable[0]
  if (best !== undefined) return isWildcard(best.hostIp) ? { hostPort: best.hostPort } : best
  return {
    whyUnreachable: `it is published only on ${bindings.map(({ HostIp }) => HostIp).join(', ')}`,
  }
}
