/**
 * A Mesos cluster as its users run it, on three installed hosts. Hosts 1 and 2 have agents. Hosts 3
 * and 2 have masters, which elect their leader in the ZooKeeper on the router.
 *
 * Mesos keeps its defaults wherever it can run with them here. It has no `--hostname`, so it takes the
 * name of its address, and only host 1 has one. `/etc/hosts` maps each host's own name to 127.0.1.1.
 */
import { basename, dirname, join } from 'node:path'
import { expect, type TestContext, vi } from 'vitest'
import { Lan } from '../../../testbed/lan/lan.ts'
import type { Machine } from '../../../testbed/lan/machine.ts'
import { type SimulatedTask, taskInfo } from '../../../testbed/mesos/task.ts'
import { removeCgroups } from '../../../testbed/sandbox/processes.ts'
import { ZooKeeperServer } from '../../../testbed/zookeeper.ts'
import { FREEZER, MESOS_PROGRAM, requireFeature } from '../../feature.ts'

export const ZOOKEEPER_URL = 'zk://10.99.0.254:2181/mesos'
export const MASTERS: readonly string[] = ['10.99.0.3:5050', '10.99.0.2:5050']
export const SITE_NAMES: readonly string[] = [
  '10.99.0.1 agent1.corp.example',
  '10.99.0.254 scheduler.corp.example',
]
export const EVENTUALLY = { timeout: 90_000, interval: 500 } as const

const PORTS = { master: 5050, agent: 5051 } as const

/** The library has no replicated log across hosts, and its Linux launcher needs cgroup v1. */
const buildUnit = (role: keyof typeof PORTS, ip: string, cgroup: string) => `[Unit]
After=network.target
[Service]
ExecStartPre=sh -c 'mkdir -p /run/cgroup/freezer; mountpoint -q /run/cgroup/freezer || mount -t cgroup -o freezer freezer /run/cgroup/freezer'
ExecStart=${MESOS_PROGRAM} ${role} ${ZOOKEEPER_URL}
Environment=LIBPROCESS_IP=${ip} LIBPROCESS_PORT=${PORTS[role]} MESOS_WORK_DIR=/var/lib/mesos-${role}
Environment=MESOS_LAUNCHER_DIR=${dirname(MESOS_PROGRAM)} MESOS_REGISTRY=in_memory MESOS_SYSTEMD_ENABLE_SUPPORT=false
Environment=MESOS_LAUNCHER=linux MESOS_CGROUPS_HIERARCHY=/run/cgroup MESOS_CGROUPS_ROOT=${cgroup}
KillMode=process
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
`

export class MesosCluster {
  readonly lan: Lan
  #zookeeper: ZooKeeperServer | undefined

  private constructor(lan: Lan) {
    this.lan = lan
  }

  /** Boots the hosts, without Mesos and navstar. Skips the test on a machine that cannot run them. */
  static async boot(ctx: TestContext): Promise<MesosCluster> {
    for (const feature of ['root', 'ebpf', 'systemd', 'loop', 'mesos', 'zookeeper'] as const)
      await requireFeature(ctx, feature)
    return new MesosCluster(await Lan.start(3, { hasDocker: false }))
  }

  /** The path of the router's network namespace. */
  get routerNamespace(): string {
    return `/proc/${this.lan.router.systemd.pid}/ns/net`
  }

  /** Installs and starts Mesos. Host 3 becomes the leader. */
  async startMesos(): Promise<void> {
    await this.lan.setNames(SITE_NAMES)
    this.#zookeeper = await ZooKeeperServer.createOnFabric(this.lan.folder, this.routerNamespace)
    this.#zookeeper.start()
    await this.#zookeeper.serving()
    await this.#startUnit('master', 3)
    await this.#awaitMetric('10.99.0.3:5050', 'master/elected')
    await this.#startUnit('master', 2)
    for (const number of [1, 2]) await this.#startUnit('agent', number)
    for (const number of [1, 2]) await this.awaitAgent(number)
  }

  /** Starts the stand-in for Marathon on the router. Its host name needs the search domain. */
  async startMarathon(): Promise<void> {
    const main = join(import.meta.dirname, 'marathon-main.ts')
    const { router } = this.lan
    await router.sh(
      `systemd-run --unit marathon '${process.execPath}' '${main}' scheduler ${MASTERS.join(' ')}`,
    )
    await vi.waitFor(() => router.sh('ss -ltn | grep :8080'), EVENTUALLY)
  }

  /** Waits until an agent has recovered its tasks and registered with the leader. */
  awaitAgent(number: number): Promise<void> {
    return this.#awaitMetric(`10.99.0.${number}:5051`, 'slave/registered')
  }

  async restartAgent(number: number): Promise<void> {
    await this.lan.host(number).sh('systemctl restart mesos-agent')
    await this.awaitAgent(number)
  }

  /**
   * Launches a web server that answers with the task's name, which is also its id.
   *
   * @param fields replace those of the TaskInfo that Marathon would send
   */
  async launch(agent: number, task: SimulatedTask, fields: object = {}): Promise<void> {
    const value = `echo ${task.name} >index.html; exec busybox httpd -f -p ${task.ports?.[0]?.port}`
    const info = JSON.stringify({ ...taskInfo(task), command: { value }, ...fields })
    const url = `localhost:8080/tasks/${task.name}/10.99.0.${agent}`
    expect(await this.lan.router.sh(`curl -sSm 120 --json @- ${url}`, info)).toBe('TASK_RUNNING')
  }

  /** Returns the task's state as its scheduler knows it. */
  stateOf(taskId: string): Promise<string> {
    return this.lan.router.sh(`curl -sSm 10 localhost:8080/tasks/${taskId}`)
  }

  /** @param name the prefix under which the hosts' journals are saved */
  async close(name: string): Promise<void> {
    await this.#zookeeper?.stop()
    await this.lan.saveJournals(name)
    await this.lan.close()
    for (const number of [1, 2]) await removeCgroups(join(FREEZER, this.#cgroupOf(number)))
  }

  #cgroupOf(number: number): string {
    return `nsv-${basename(this.lan.folder)}-${number}`
  }

  async #startUnit(role: keyof typeof PORTS, number: number): Promise<void> {
    const host = this.lan.host(number)
    const unit = buildUnit(role, `10.99.0.${number}`, this.#cgroupOf(number))
    await host.write(`/etc/systemd/system/mesos-${role}.service`, unit)
    await host.sh(`systemctl --quiet enable --now mesos-${role}`)
  }

  async #awaitMetric(server: string, name: string): Promise<void> {
    const read = async () =>
      JSON.parse(await this.lan.router.sh(`curl -sSm 5 ${server}/metrics/snapshot`))[name]
    await expect.poll(read, { ...EVENTUALLY, message: `${name} of ${server}` }).toBe(1)
  }
}

/** Waits until the VIP `/NAME:80` leads from the client to the task of that name. */
export async function expectVip(client: Machine, name: string, curlFlags = ''): Promise<void> {
  const get = `curl -sSm 5 ${curlFlags} ${name}.marathon.l4lb.thisdcos.directory`
  await expect.poll(async () => (await client.try(get)).output, EVENTUALLY).toBe(name)
}

/** Returns the sorted addresses that the host's C library finds for a name. */
export function lookUp(host: Machine, name: string): Promise<string> {
  return host.sh(`getent ahostsv4 ${name} | cut -d ' ' -f 1 | sort -u | xargs`)
}
