/** A systemd host with a disk, which keeps its files across reboots and power losses. */
import { execCommand } from '../../src/base/exec.ts'
import { bootSystemd, type SystemdHost } from './systemd-host.ts'

/** The result of a script, with standard output and standard error merged. */
export interface ScriptResult {
  readonly output: string
  readonly exitCode: number
}

/** Connects a machine that has just started, and disconnects one that is about to lose power. */
export interface Cabling {
  plug(pid: number): Promise<void>
  unplug(): Promise<void>
}

/** The eBPF dataplane applies only to processes in the host's cgroup. */
export const ENTER_CGROUP = 'echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs'

export class Machine {
  readonly #disk: string
  readonly #cabling: Cabling | undefined
  #systemd: SystemdHost | undefined

  private constructor(disk: string, cabling: Cabling | undefined) {
    this.#disk = disk
    this.#cabling = cabling
  }

  /** Creates a machine that is powered off. The caller deletes the sparse file `disk`. */
  static async create(disk: string, cabling?: Cabling): Promise<Machine> {
    await execCommand('mkfs.ext4', ['-q', '-E', 'lazy_journal_init', disk, '2G'])
    return new Machine(disk, cabling)
  }

  get systemd(): SystemdHost {
    if (this.#systemd === undefined) throw new Error('the host is off')
    return this.#systemd
  }

  /** Boots, and by default waits until every enabled unit has started or failed. */
  async boot({ waitsForUnits = true } = {}): Promise<void> {
    this.#systemd = await bootSystemd(this.#disk)
    await this.#cabling?.plug(this.#systemd.pid)
    if (waitsForUnits) await this.try('systemctl is-system-running --wait')
  }

  /** Simulates a power loss: no peer sees a FIN, and data that was not synced is lost. */
  async powerOff(): Promise<void> {
    const systemd = this.#systemd
    if (systemd === undefined) return
    this.#systemd = undefined
    await this.#cabling?.unplug()
    await systemd.close()
  }

  /** Stops all units in order, and powers off. */
  async shutDown(): Promise<void> {
    await this.systemd.shutDown()
    this.#systemd = undefined
    await this.#cabling?.unplug()
  }

  async reboot(): Promise<void> {
    await this.shutDown()
    await this.boot()
  }

  /** Runs a script that stops at the first failure. */
  async try(script: string, input?: string): Promise<ScriptResult> {
    const wrapper = `${ENTER_CGROUP}; sh -ec "$1" 2>&1; echo "exit $?"`
    const text = await this.systemd.run('sh', ['-c', wrapper, 'sh', script], input)
    const [, output = '', code] = /^(.*)exit (\d+)\n$/s.exec(text) ?? []
    return { output: output.trim(), exitCode: Number(code) }
  }

  /** Returns the output of a script. @throws Error with the output if the script fails */
  async sh(script: string, input?: string): Promise<string> {
    const { output, exitCode } = await this.try(script, input)
    if (exitCode !== 0) throw new Error(`${script}\nexited with ${exitCode}:\n${output}`)
    return output
  }

  /** Changes the option `dataplane`, and restarts the daemon. */
  async setDataplane(dataplane: string): Promise<void> {
    await this.sh(`sed -i -e '1i dataplane: ${dataplane}' -e '/^dataplane:/d' /etc/navstar/config.yaml
      systemctl restart navstar`)
  }

  /** Writes a file durably, and creates its directory. */
  async write(path: string, text: string): Promise<void> {
    await this.sh(`mkdir -p "$(dirname '${path}')"; cat >'${path}'; sync '${path}'`, text)
  }
}
