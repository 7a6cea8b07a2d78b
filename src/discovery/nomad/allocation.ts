/**
 * Converts a Nomad allocation to tasks. This file performs no I/O.
 *
 * Each service of the allocation becomes one task, because Nomad checks the health of each service
 * separately. Its tags are the task's VIP labels. Each of Nomad's own tasks becomes a task without
 * ports, which gives it a DNS name.
 *
 * **Source:** Nomad `nomad/structs/structs.go`, `client/serviceregistration/address.go`
 */
import * as v from 'valibot'
import { toDnsLabel } from '../../model/dns-name.ts'
import { type Ip, isWildcard, parseIp } from '../../model/ip.ts'
import { type Port, parsePort, parseProtocol, toPort } from '../../model/port.ts'
import {
  CATALOG_PREFIXES,
  type ReportedPort,
  type ReportedTask,
  selectLabels,
  type TaskHealth,
  type TaskKey,
  taskKeyOf,
} from '../../model/task.ts'
import { isNamespaceOption } from '../../model/vip-binding.ts'
import { parseVipLabels, splitVipLabel } from '../../model/vip-label.ts'

// Nomad omits empty fields or sends them as null, depending on its version.
const text = v.nullish(v.string(), '')
const number = v.nullish(v.number(), 0)
const textMap = v.nullish(v.record(v.string(), v.string()), {})
const listOf = <Item extends v.GenericSchema>(item: Item) => v.nullish(v.array(item), [])

const serviceSchema = v.object({
  Name: text,
  TaskName: text,
  PortLabel: text,
  AddressMode: text,
  Address: text,
  Provider: text,
  Tags: listOf(v.string()),
  CanaryTags: listOf(v.string()),
  /** The interval is in nanoseconds. */
  Checks: listOf(v.object({ Name: text, Interval: number })),
})

const taskSchema = v.object({
  Name: v.string(),
  Driver: text,
  /** Null for a main task, and set for sidecars and for tasks that run before or after those. */
  Lifecycle: v.nullish(v.object({})),
  Env: textMap,
  Meta: textMap,
  Services: listOf(serviceSchema),
})

const groupSchema = v.object({
  Name: v.string(),
  Meta: textMap,
  Networks: listOf(v.object({ Mode: text })),
  Services: listOf(serviceSchema),
  Tasks: listOf(taskSchema),
})

const taskStateSchema = v.object({
  State: text,
  StartedAt: text,
  Events: listOf(v.object({ Type: text })),
})

const portSchema = v.object({ Label: text, Value: number, To: number, HostIP: text })

const allocationSchema = v.object({
  ID: v.string(),
  /** For example `shop.web[0]`. */
  Name: text,
  Namespace: v.string(),
  TaskGroup: v.string(),
  DesiredStatus: v.string(),
  DeploymentID: text,
  DeploymentStatus: v.nullish(
    v.object({ Canary: v.nullish(v.boolean()), Healthy: v.nullish(v.boolean()) }),
  ),
  TaskStates: v.nullish(v.record(v.string(), taskStateSchema), {}),
  NetworkStatus: v.nullish(v.object({ Address: text, AddressIPv6: text })),
  AllocatedResources: v.nullish(v.object({ Shared: v.object({ Ports: listOf(portSchema) }) })),
  Job: v.object({
    ID: v.string(),
    Name: text,
    ParentID: text,
    Meta: textMap,
    TaskGroups: listOf(groupSchema),
  }),
})

type Service = v.InferOutput<typeof serviceSchema>
type NomadTask = v.InferOutput<typeof taskSchema>

/** The fields of a Nomad allocation that discovery uses, with the definition of its task group. */
export interface Allocation extends v.InferOutput<typeof allocationSchema> {
  readonly group: v.InferOutput<typeof groupSchema>
}

/** The latest result of one check. `Timestamp` is in seconds since 1970. */
export interface CheckResult {
  readonly Service: string
  readonly Check?: string | undefined
  readonly Task?: string | undefined
  readonly Status: string
  readonly Timestamp: number
}

/** @throws Error if the allocation does not have the expected form */
export function parseAllocation(json: unknown): Allocation {
  const allocation = v.parse(allocationSchema, json)
  const group = allocation.Job.TaskGroups.find(({ Name }) => Name === allocation.TaskGroup)
  if (group === undefined) throw new Error(`its job has no group ${allocation.TaskGroup}`)
  return { ...allocation, group }
}

/** Returns the shortest interval of the checks that Nomad itself runs, or Infinity without any. */
export function checkIntervalMsOf({ group }: Allocation): number {
  return [group, ...group.Tasks]
    .flatMap(({ Services }) => Services.filter(({ Provider }) => Provider === 'nomad'))
    .flatMap(({ Checks }) => Checks)
    .reduce((shortest, { Interval }) => Math.min(shortest, Interval / 1e6), Infinity)
}

/**
 * Returns the tasks of an allocation that are running or being stopped.
 *
 * @param previous the tasks as last reported, whose health applies while a check has no result
 */
export function allocationToTasks(
  allocation: Allocation,
  results: readonly CheckResult[],
  previous: ReadonlyMap<TaskKey, ReportedTask>,
): ReportedTask[] {
  const { Job, group } = allocation
  const mainTasks = group.Tasks.filter(({ Lifecycle }) => !Lifecycle)
  const nameOf = (task?: NomadTask) =>
    [Job.ParentID || Job.Name, group.Name, task?.Name ?? group.Name]
      .filter((part, at, parts) => part !== parts[at - 1])
      .join('-')
  const definitions = [undefined, ...group.Tasks].flatMap((task) =>
    (task ?? group).Services.map((service) => ({ service, task })),
  )
  const services = definitions.flatMap(({ service: written, task }) => {
    const service = interpolateService(written, allocation, task)
    const named = task ?? group.Tasks.find(({ Name }) => Name === service.TaskName)
    const owners = named ? [named] : mainTasks
    const run = describeRun(allocation, owners)
    if (run === undefined) return []
    const name = service.Name.includes('${') ? nameOf(task) : service.Name
    const base = identify(allocation, name, [task?.Name, name, service.PortLabel])
    const network = describeNetwork(allocation, service)
    const checked = readHealth(allocation, service, { results, task, run })
    // Nomad forgets its results when its agent restarts or a job is updated in place. That must not
    // drain all instances of a service at once.
    const health =
      checked ?? findPredecessor({ ...base, ...network }, previous)?.health ?? 'unchecked'
    const runtime = owners.some(({ Driver }) => Driver === 'docker') ? 'docker' : 'unknown'
    const isChecked = service.Checks.length > 0 && service.Provider === 'nomad'
    const state = { phase: run.phase, health, ...(isChecked && { hasHealthCheck: true as const }) }
    const labels = selectLabels(splitTags(service).map(({ key, value }) => [key, value]))
    return [{ ...base, ...state, runtime, ...network, ...labels, owners } as const]
  })
  const plain = mainTasks.flatMap((task): ReportedTask[] => {
    const [name, run] = [nameOf(task), describeRun(allocation, [task])]
    const isNameTaken = services.some(
      (each) => each.name === name || hasSharedVipNamed(each.ports, name),
    )
    if (run === undefined || isNameTaken) return []
    const failing = services.find((each) => each.owners.includes(task) && each.health !== 'healthy')
    const state = { phase: run.phase, health: failing?.health ?? 'healthy' }
    const network = { addresses: addressesOf(allocation), ports: [] }
    return [
      { ...identify(allocation, name, [task.Name]), ...state, runtime: 'unknown', ...network },
    ]
  })
  return [...services.map(({ owners: _, ...task }) => task), ...plain]
}

/** True if one of the ports has a VIP with that name and with a `FRAMEWORK` option. */
function hasSharedVipNamed(ports: readonly ReportedPort[], name: string): boolean {
  return ports
    .flatMap(({ vips, vipOptions }) => (vipOptions?.some(isNamespaceOption) ? vips : []))
    .some((vip) => toDnsLabel(splitVipLabel(vip).host) === toDnsLabel(name))
}

/** An update in place can rename a service. It then still has its allocation and its port. */
function findPredecessor(
  { key, sandbox, ports }: Pick<ReportedTask, 'key' | 'sandbox' | 'ports'>,
  previous: ReadonlyMap<TaskKey, ReportedTask>,
): ReportedTask | undefined {
  const isSame = (task: ReportedTask) =>
    task.sandbox?.id === sandbox?.id && task.ports.some(({ port }) => port === ports[0]?.port)
  return previous.get(key) ?? [...previous.values()].find(isSame)
}

function identify({ ID, Namespace }: Allocation, name: string, parts: (string | undefined)[]) {
  const id = [ID, ...parts].filter((part) => part).join('/')
  // A namespace is Nomad's unit of access control, so it is separate like a Mesos framework.
  const namespace = Namespace === 'default' ? 'nomad' : `${Namespace}.nomad`
  const key = taskKeyOf('nomad', id)
  return { key, id, name, source: 'nomad', namespace, sandbox: { id: ID } } as const
}

/** The state of the Nomad tasks behind a service. */
interface Run {
  readonly phase: 'running' | 'killing'
  /** The time since which one of the tasks has been running. */
  readonly sinceWallMs: number
  /** True if one of the tasks has never started. */
  readonly isStarting: boolean
}

/** The events of a task that Nomad is about to stop. During `shutdown_delay` its state is `pending`. */
const STOP_EVENTS = ['Killing', 'Restart Signaled', 'Waiting for shutdown delay']

/** Returns undefined if none of the tasks has a process. */
function describeRun(
  { TaskStates, DesiredStatus }: Allocation,
  tasks: readonly NomadTask[],
): Run | undefined {
  const states = tasks.map(({ Name }) => {
    const { State, StartedAt = '', Events = [] } = TaskStates[Name] ?? {}
    // biome-ignore lint/style/noRestrictedGlobals: this parses a timestamp, and reads no clock.
    const startedWallMs = Date.parse(StartedAt) || 0
    const isStopping = STOP_EVENTS.includes(Events.at(-1)?.Type ?? '')
    const isAlive = State === 'running' || (State === 'pending' && isStopping && startedWallMs > 0)
    return { startedWallMs, isStopping, isAlive }
  })
  const alive = states.filter(({ isAlive }) => isAlive)
  if (alive.length === 0) return undefined
  const isKilling = DesiredStatus !== 'run' || alive.every(({ isStopping }) => isStopping)
  return {
    phase: isKilling ? 'killing' : 'running',
    sinceWallMs: Math.min(...alive.map(({ startedWallMs }) => startedWallMs)),
    isStarting: states.some(({ startedWallMs }) => startedWallMs <= 0),
  }
}

const DEPLOYMENT_HEALTH = new Map<unknown, TaskHealth>([
  [true, 'healthy'],
  [false, 'unhealthy'],
])

/** Returns undefined if a check has no result. */
function readHealth(
  { DeploymentID, DeploymentStatus }: Allocation,
  { Name, Provider, Checks }: Service,
  {
    results,
    task,
    run,
  }: { results: readonly CheckResult[]; task: NomadTask | undefined; run: Run },
): TaskHealth | undefined {
  if (Checks.length === 0 || (Provider !== 'nomad' && DeploymentID === ''))
    return run.isStarting ? 'unchecked' : 'healthy'
  // Only Consul has the results of its checks. Nomad reports their outcome during a deployment.
  if (Provider !== 'nomad') return DEPLOYMENT_HEALTH.get(DeploymentStatus?.Healthy)
  // Several services can have one name, for example on different ports. Their checks' names differ.
  const own = results.filter(
    ({ Service, Task, Check }) =>
      canExpandTo(Name, Service) &&
      (!task || !Task || Task === task.Name) &&
      (!Check || Checks.some((each) => canExpandTo(each.Name, Check))),
  )
  if (own.some(({ Status }) => Status === 'failure')) return 'unhealthy'
  // A result from before a restart does not show that the new process is listening.
  if (own.some(({ Timestamp }) => Timestamp < Math.floor(run.sinceWallMs / 1000)))
    return 'unchecked'
  return own.length > 0 && own.every(({ Status }) => Status === 'success') ? 'healthy' : undefined
}

/** A name with a variable that navstar cannot replace may stand for any name. */
function canExpandTo(template: string, name: string): boolean {
  return template === name || template.includes('${')
}

/**
 * Selects a service's current tags, and replaces the variables whose values are in the allocation.
 * Variables of the node, such as `${node.datacenter}`, remain.
 */
function interpolateService(service: Service, allocation: Allocation, task?: NomadTask): Service {
  const { ID, Name, Namespace, Job, group, DeploymentStatus } = allocation
  const meta = Object.entries({ ...Job.Meta, ...group.Meta, ...task?.Meta })
  const variables = new Map([
    ...Object.entries({
      ...task?.Env,
      NOMAD_ALLOC_ID: ID,
      NOMAD_SHORT_ALLOC_ID: ID.slice(0, 8),
      NOMAD_ALLOC_INDEX: /\[(\d+)\]$/.exec(Name)?.[1],
      NOMAD_NAMESPACE: Namespace,
      NOMAD_JOB_ID: Job.ID,
      NOMAD_JOB_NAME: Job.Name,
      NOMAD_GROUP_NAME: group.Name,
      NOMAD_TASK_NAME: task?.Name,
    }),
    ...meta.flatMap(([key, value]) =>
      [key, key.toUpperCase()].map((each) => [`NOMAD_META_${each}`, value] as const),
    ),
    ...portsOf(allocation).flatMap(({ Label, Value, To }) => [
      [`NOMAD_HOST_PORT_${Label}`, String(Value)] as const,
      [`NOMAD_PORT_${Label}`, String(To > 0 ? To : Value)] as const,
    ]),
  ])
  // The length of a value is limited, so that a short job cannot expand to a huge text.
  const replace = (template: string) =>
    template.replaceAll(/\$\{([\w.-]+)\}/g, (all, key) => variables.get(key)?.slice(0, 300) ?? all)
  const isCanary = DeploymentStatus?.Canary && service.CanaryTags.length > 0
  const tags = (isCanary ? service.CanaryTags : service.Tags).filter(
    (tag) => /^vip/i.test(tag) || CATALOG_PREFIXES.some((prefix) => tag.startsWith(prefix)),
  )
  return {
    ...service,
    Name: replace(service.Name),
    PortLabel: replace(service.PortLabel),
    Address: replace(service.Address),
    Tags: tags.map(replace),
  }
}

function splitTags({ Tags }: Service) {
  return Tags.flatMap((tag) => {
    const [, key, value] = /^([^=]+)=(.*)$/s.exec(tag) ?? []
    return key === undefined ? [] : { key, value }
  })
}

function portsOf({ AllocatedResources }: Allocation) {
  return AllocatedResources?.Shared.Ports ?? []
}

function networkModeOf({ group }: Allocation): string {
  return group.Networks[0]?.Mode || 'host'
}

function parseAddresses(...texts: (string | undefined)[]): Ip[] {
  const addresses = texts.flatMap((each) => parseIp(each ?? '') ?? [])
  return [...new Set(addresses.filter((each) => !isWildcard(each)))]
}

/** Returns the addresses for DNS. Those on Nomad's bridge are left out, because all hosts use them. */
function addressesOf(allocation: Allocation): Ip[] {
  const { Address, AddressIPv6 } = allocation.NetworkStatus ?? {}
  const mode = networkModeOf(allocation)
  if (mode === 'host') return parseAddresses(portsOf(allocation)[0]?.HostIP)
  return mode === 'bridge' ? [] : parseAddresses(Address, AddressIPv6)
}

/** Returns a service's addresses, and one port for each protocol that its VIPs use. */
function describeNetwork(
  allocation: Allocation,
  service: Service,
): Pick<ReportedTask, 'addresses' | 'ports'> {
  const { addresses = addressesOf(allocation), ...target } = findTarget(allocation, service)
  const { vips, vipOptions: all = [] } = parseVipLabels(splitTags(service), () => undefined)
  const optionsByVip = Map.groupBy(all, ({ vip }) => vip)
  const name = parsePort(service.PortLabel) === undefined && { name: service.PortLabel }
  const ports = [...new Set(vips)].flatMap((vip) => {
    const own = optionsByVip.get(vip) ?? []
    const isProtocol = ({ option }: { option: string }) => option.toUpperCase() === 'PROTOCOL'
    const vipOptions = own.filter((each) => !isProtocol(each))
    const written = own.filter(isProtocol).flatMap(({ value }) => value.toLowerCase().split(','))
    return [...new Set(written.length > 0 ? written : ['tcp'])].map((word): ReportedPort => {
      const protocol = parseProtocol(word.trim())
      return {
        protocol: protocol ?? 'tcp',
        ...name,
        ...target,
        ...(!protocol && { whyUnreachable: 'its protocol is neither tcp nor udp' }),
        ...(vip.includes('${') && {
          whyUnreachable: 'it has a variable that navstar does not know',
        }),
        vips: [vip],
        ...(vipOptions.length > 0 && { vipOptions }),
      }
    })
  })
  const plain: ReportedPort[] = target.port
    ? [{ protocol: 'tcp', ...name, ...target, vips: [] }]
    : []
  return { addresses, ports: ports.length > 0 ? ports : plain }
}

type Target = Omit<ReportedPort, 'protocol' | 'vips'> & { readonly addresses?: readonly Ip[] }

function toCustomTarget(address: string, port: Port): Target {
  const addresses = parseAddresses(address)
  if (addresses.length > 0) return { addresses, port }
  return { whyUnreachable: "its service's address is not an IP address" }
}

/** Finds the address and port of a service, by the rules of Nomad's `address_mode`. */
function findTarget(allocation: Allocation, { PortLabel, AddressMode, Address }: Service): Target {
  const mode = networkModeOf(allocation)
  const mapping = portsOf(allocation).find(({ Label }) => Label === PortLabel)
  const hostPort = toPort(mapping?.Value)
  const port =
    (mode === 'host' ? undefined : toPort(mapping?.To)) ?? hostPort ?? parsePort(PortLabel)
  if (port === undefined)
    return {
      whyUnreachable: `its service's port '${PortLabel}' is not in the group's network block`,
    }
  if (AddressMode === 'driver')
    return { whyUnreachable: 'address_mode "driver" is not supported; use a cni/ network' }
  if (Address !== '') return toCustomTarget(Address, hostPort ?? port)
  const [hostIp] = parseAddresses(mapping?.HostIP)
  const onHost = { port, hostPort: hostPort ?? port, ...(hostIp && { hostIp }) }
  if (mode === 'host') return { ...onHost, localAddresses: [] }
  const { Address: address, AddressIPv6: address6 } = allocation.NetworkStatus ?? {}
  const localAddresses = parseAddresses(address, address6)
  if (mode !== 'bridge' && (hostPort === undefined || AddressMode.startsWith('alloc')))
    return { port }
  return hostPort === undefined ? { port, localAddresses } : { ...onHost, localAddresses }
}
