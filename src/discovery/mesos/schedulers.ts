/**
 * Finds the addresses of Mesos schedulers, for names such as `marathon.mesos`. The agent reports the
 * frameworks that have tasks on it, and the leading master reports all.
 *
 * Most schedulers register with a host name. It is resolved here and not served as a CNAME, because
 * it may exist only in `/etc/hosts` or in a search domain.
 */
import { hostname } from 'node:os'
import { Wakeup } from '../../base/clock.ts'
import type { Table } from '../../base/table.ts'
import { isHostName } from '../../model/dns-name.ts'
import { type Ip, parseIp } from '../../model/ip.ts'
import type { ReportedTask, TaskKey } from '../../model/task.ts'
import type { MesosOptions } from '../config.ts'
import { type BackendHostOptions, HostNames } from '../host-names.ts'
import type { SourceContext } from '../source.ts'
import { parseFramework, parseResponse } from './agent/state.ts'
import type { MesosFramework } from './agent/task.ts'
import { decodeBody, MesosClient } from './client.ts'
import { getObjectsAt } from './json.ts'

const REFRESH_MS = 30_000
/** Merges a burst of framework events into one request to the master. */
const MASTER_PAUSE_MS = 1000
/** A node's gossip record holds no more. Further frameworks are left out. */
const MAX_FRAMEWORKS = 255

interface SchedulerInputs extends Pick<BackendHostOptions, 'lookUp'> {
  /** The tasks of the local agent. */
  readonly tasks: Table<TaskKey, ReportedTask>
  readonly nodeIp: () => Ip | undefined
}

/** Keeps the addresses of the schedulers up to date until `ctx.scope` closes. */
export class Schedulers {
  readonly #ctx: SourceContext
  readonly #inputs: SchedulerInputs
  readonly #hosts: HostNames
  readonly #named = new Wakeup()
  readonly #announced = new Wakeup()
  #ofMaster: readonly MesosFramework[] = []
  #all: readonly Required<MesosFramework>[] = []

  constructor(ctx: SourceContext, inputs: SchedulerInputs) {
    const { clock, scope } = ctx
    const { tasks, lookUp } = inputs
    this.#ctx = ctx
    this.#inputs = inputs
    const options = { vipRanges: [], ...(lookUp && { lookUp }) }
    this.#hosts = new HostNames(ctx, options, () => undefined, 'scheduler-hosts.json')
    this.#update()
    scope.defer(tasks.onChange(() => this.#update()))
    scope.run(async (signal) => {
      for (;;) {
        while (this.#hosts.isEmpty) await this.#named.wait({ signal })
        void this.#hosts.refresh()
        await clock.sleep(REFRESH_MS, { signal })
      }
    })
  }

  list(): readonly { readonly namespace: string; readonly address: Ip }[] {
    return this.#all.flatMap(({ name: namespace, schedulerHost }) =>
      this.#addressesOf(schedulerHost).map((address) => ({ namespace, address })),
    )
  }

  /** Notes that the leading master's list of frameworks may have changed. */
  onFrameworkEvent(): void {
    this.#announced.wake()
  }

  /** Reads the master's frameworks after each event. The last list stays while that fails. */
  followMaster(options: MesosOptions, leaderUrl: () => string | undefined): void {
    const { clock, log, scope } = this.#ctx
    // Unlike the agent, a master on this host may run as any user.
    const { agentUids: _, ...clientOptions } = options
    const client = scope.own(new MesosClient(clientOptions, clock))
    scope.run(async (signal) => {
      for (;;) {
        await this.#announced.wait({ signal })
        const url = leaderUrl()
        if (url === undefined) continue
        try {
          const response = await client.call(url, 'GET_FRAMEWORKS', { signal })
          this.#ofMaster = parseFrameworks(await decodeBody(response, options.maxStateBytes))
          this.#update()
        } catch (error) {
          signal.throwIfAborted()
          log.info('failed to read frameworks from mesos master, will retry', { error })
          await clock.sleep(REFRESH_MS, { signal })
          this.#announced.wake()
        }
        await clock.sleep(MASTER_PAUSE_MS, { signal })
      }
    })
  }

  #update(): void {
    const { rows, isComplete } = this.#inputs.tasks.snapshot
    const ofAgent = [...rows.values()].map(({ namespace, mesos }) => ({
      name: namespace,
      schedulerHost: mesos?.schedulerHost,
    }))
    const distinct = new Map<string, Required<MesosFramework>>()
    for (const { name, schedulerHost } of [...ofAgent, ...this.#ofMaster])
      if (schedulerHost !== undefined)
        distinct.set(`${name} ${schedulerHost}`, { name, schedulerHost })
    const keys = [...distinct.keys()].slice(0, MAX_FRAMEWORKS).sort()
    this.#all = keys.flatMap((key) => distinct.get(key) ?? [])
    const hosts = this.#all.map(({ schedulerHost }) => schedulerHost)
    const names = new Set(hosts.filter((host) => parseIp(host) === undefined && isHostName(host)))
    void this.#hosts.add(names)
    if (isComplete) this.#hosts.retain(names)
    this.#named.wake()
  }

  #addressesOf(host: string): readonly Ip[] {
    const literal = parseIp(host)
    if (literal !== undefined) return [literal]
    const resolved = this.#hosts.addressesOf(host)
    // This host's own name often resolves only to a loopback address.
    const isThisHost = `${host}.`.startsWith(`${hostname()}.`)
    const nodeIp = this.#inputs.nodeIp()
    return resolved.length === 0 && isThisHost && nodeIp ? [nodeIp] : resolved
  }
}

/**
 * Returns the frameworks whose schedulers are connected, or were before a master failover.
 *
 * **Source:** Apache Mesos `include/mesos/v1/master/master.proto` (Response.GetFrameworks)
 */
function parseFrameworks(text: string): readonly MesosFramework[] {
  const all = getObjectsAt(parseResponse(text, 'GET_FRAMEWORKS', 'get_frameworks'), ['frameworks'])
  return all.filter(({ connected, recovered }) => connected || recovered).map(parseFramework)
}
