/**
 * A host for package tests, with a real systemd, a disk that survives power loss, and one backend.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import { ENTER_CGROUP, Machine } from '../../../../testbed/lan/machine.ts'

/** The name of the VIP of {@link SERVICES}. */
export const WEB = 'web.services.l4lb.thisdcos.directory'

/** A services file that names the host's backend. */
export const SERVICES = 'services:\n  - { name: web, port: 80, backends: [10.0.0.5:8080] }\n'

/** The command that runs the backend and the clients. */
export const TRAFFIC: string = `'${process.execPath}' '${join(import.meta.dirname, 'traffic-main.ts')}'`

/** The network starts after the services, because any order must work. */
const BOOT = `
  ip link add eth0 type veth peer name eth1
  ip link set eth0 up
  ip link set eth1 up
  ip address add 10.0.0.5/24 dev eth0
  ip route add default via 10.0.0.1
  systemd-run --quiet --unit=backend ${TRAFFIC} serve`

export class PackageHost {
  /** The directory for packages, which has the same path inside the host. */
  readonly folder: string
  readonly #machine: Machine

  private constructor(folder: string, machine: Machine) {
    this.#machine = machine
    this.folder = folder
  }

  /** Creates a host that stays powered off until {@link powerCycle} is called. */
  static async create(): Promise<PackageHost> {
    const folder = await mkdtemp(join(CHECKOUT, '.build/package-host-'))
    return new PackageHost(folder, await Machine.create(join(folder, 'disk')))
  }

  /** Simulates a power loss and boots the host. */
  async powerCycle(): Promise<void> {
    await this.#machine.powerOff()
    await this.#machine.boot()
    await this.sh(BOOT)
  }

  /** Runs a script that stops at the first failure, and returns its trimmed standard output. */
  async sh(script: string, input?: string): Promise<string> {
    const joined = `${ENTER_CGROUP}; ${script}`
    return (await this.#machine.systemd.run('sh', ['-ec', joined], input)).trim()
  }

  /** Returns the distinct versions of the CLI, the running daemon and the running `navstar-dns`. */
  async versions(): Promise<readonly string[]> {
    const found = await this.sh(`
      pid() { systemctl show --value --property=MainPID "$1"; }
      readlink -f /usr/bin/navstar /proc/$(pid navstar-dns)/exe
      cat /proc/$(pid navstar)/cmdline /proc/$(pid navstar-dns)/comm`)
    return [...new Set(found.match(/(?<=\/versions\/)[^/]+/g))]
  }

  /** Returns the response from the VIP. */
  askWeb(): Promise<string> {
    return this.sh(`timeout 5 bash --norc -c "cat </dev/tcp/$(dig +short @198.51.100.1 ${WEB})/80"`)
  }

  async close(): Promise<void> {
    await this.#machine.powerOff()
    await rm(this.folder, { recursive: true })
  }
}
