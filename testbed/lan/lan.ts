/**
 * Hosts as users have them, for tests that install the package: Debian 13 with systemd, Docker and
 * Compose, and with ufw, firewalld and systemd-resolved ready to be enabled. The images `postgres`,
 * `redis`, `nginx` and `busybox` have the same files, and nginx answers with its host name.
 *
 * Host N has the address 10.99.0.N on `eth0`. The router at 10.99.0.254 is the switch, the gateway
 * and the resolver, and serves as a machine outside the cluster. Nothing leads out of the LAN.
 * At each boot, `lan.service` configures a host's network with {@link NETWORK_SCRIPT}.
 */

import { mkdtemp, rename, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { CHECKOUT } from '../../packaging/tree.ts'
import { execCommand } from '../../src/base/exec.ts'
import { dnsmasqCommand } from './dnsmasq.ts'
import { Machine } from './machine.ts'
import { makeDeb } from './releases.ts'

/** A test may edit this script, for example to delay the network or to change an address. */
const NETWORK_SCRIPT = '/etc/lan.sh'

const NETWORK_UNIT = `[Unit]
Wants=network.target
Before=network.target network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -e ${NETWORK_SCRIPT}
[Install]
WantedBy=multi-user.target
`

/** The resolver reads its names from /etc/lan-hosts on SIGHUP. It also has an SOA record for shop.example. */
const START_RESOLVER = `
  touch /etc/lan-hosts
  ${dnsmasqCommand('lan-dns')} --no-resolv --no-hosts --local=/#/ --addn-hosts=/etc/lan-hosts \\
    --dns-rr=shop.example,6,016100016200${'00000001'.repeat(5)}`

const setUpHost = (number: number, hasDocker: boolean) => `
  hostname host${number}
  hostname >/etc/hostname
  echo '127.0.1.1 host${number}' >>/etc/hosts
  printf 'search corp.example\\nnameserver 10.99.0.254\\n' >/etc/resolv.conf
  echo 'ip route add default via 10.99.0.254' | tee -a ${NETWORK_SCRIPT} | sh
  cat >/etc/systemd/system/lan.service
  systemctl --quiet --no-reload enable lan
  ${hasDocker ? 'systemctl --quiet --no-reload enable docker; systemctl start docker' : ''}
  sync --file-system /etc`

/** Makes a host resolve names through systemd-resolved. */
export const USE_RESOLVED = `
  printf '[Resolve]\\nDNS=10.99.0.254\\nDomains=corp.example\\n' >/etc/systemd/resolved.conf
  systemctl --quiet enable --now systemd-resolved
  ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
  systemctl try-restart docker`

/** Enables ufw with its default settings, which close navstar's ports. */
export const USE_UFW = 'ufw --force enable; systemctl --quiet enable ufw'

/** Enables firewalld with its default settings, which close navstar's ports. */
export const USE_FIREWALLD = 'systemctl --quiet enable --now firewalld; firewall-cmd --state'

export class Lan {
  /** A directory that the hosts can read under the same path. */
  readonly folder: string
  /** The package of this checkout. */
  readonly deb: string
  /** By number; the router is 0. */
  readonly #machines: Machine[] = []
  /** The MTU of each link, by its number. */
  readonly #mtus: number[] = []

  private constructor(folder: string) {
    this.folder = folder
    this.deb = join(folder, 'navstar_1.0_amd64.deb')
  }

  /** Boots the router and the hosts. navstar is not installed yet. */
  static async start(hostCount: number, { hasDocker = true } = {}): Promise<Lan> {
    const lan = new Lan(await mkdtemp(join(CHECKOUT, '.build/lan-')))
    try {
      await rename(await makeDeb(lan.folder, '1.0'), lan.deb)
      for (let number = 0; number <= hostCount; number++) await lan.#addMachine(number)
      await lan.addLink()
      await lan.router.sh(START_RESOLVER)
      await Promise.all(
        lan.hosts.map((host, at) => host.sh(setUpHost(at + 1, hasDocker), NETWORK_UNIT)),
      )
      return lan
    } catch (error) {
      await lan.close()
      throw error
    }
  }

  get router(): Machine {
    return this.host(0)
  }

  get hosts(): readonly Machine[] {
    return this.#machines.slice(1)
  }

  host(number: number): Machine {
    const host = this.#machines[number]
    if (host === undefined) throw new Error(`there is no host ${number}`)
    return host
  }

  /**
   * Connects all machines to one more switch, also after reboots. On link L, host N has 10.99.L.N on
   * `ethL`, and the router has 10.99.L.254 on `brL`. The first additional link is number 1.
   */
  async addLink({ mtu = 1500 } = {}): Promise<void> {
    const link = this.#mtus.push(mtu) - 1
    await this.router.sh(`
      ip link add br${link} up address ${macOf(link, 254)} type bridge
      ip address add 10.99.${link}.254/24 dev br${link}`)
    for (const [at, host] of this.hosts.entries()) {
      await this.#plug(link, at + 1, host.systemd.pid)
      const lines = [
        `until ip link set eth${link} up 2>/dev/null; do sleep 0.05; done`,
        `ip address add 10.99.${link}.${at + 1}/24 dev eth${link}\n`,
      ]
      await host.sh(`tee -a ${NETWORK_SCRIPT} | sh -e; sync ${NETWORK_SCRIPT}`, lines.join('\n'))
    }
  }

  /** Installs the package, by default on all hosts. */
  async install(hosts: readonly Machine[] = this.hosts): Promise<void> {
    await Promise.all(hosts.map((host) => host.sh(`dpkg --install '${this.deb}'`)))
  }

  /** Installs the package, creates a cluster on host 1 and joins the other hosts to it, by default all. */
  async createCluster(hosts: readonly Machine[] = this.hosts): Promise<void> {
    await this.install(hosts)
    await this.host(1).sh('navstar init')
    for (const host of hosts.slice(1)) {
      const { token } = JSON.parse(await this.host(1).sh('navstar cluster tokens create --json'))
      await host.sh(`navstar join ${token}`)
    }
  }

  /** Replaces the names that the LAN's resolver knows, given as lines of a hosts file. */
  async setNames(lines: readonly string[]): Promise<void> {
    await this.router.sh(
      'cat >/etc/lan-hosts; systemctl kill --signal=HUP lan-dns',
      `${lines.join('\n')}\n`,
    )
  }

  /** Saves the hosts' journals as `.build/logs/NAME-hostN.log`, with the times of the monotonic clock. */
  async saveJournals(name: string): Promise<void> {
    for (const [at, host] of this.hosts.entries()) {
      const { output } = await host.try('journalctl --output=short-monotonic')
      await writeFile(join(CHECKOUT, `.build/logs/${name}-host${at + 1}.log`), output)
    }
  }

  async close(): Promise<void> {
    await Promise.all(this.hosts.map((host) => host.powerOff()))
    await this.#machines[0]?.powerOff()
    await rm(this.folder, { recursive: true })
  }

  async #addMachine(number: number): Promise<void> {
    const cabling = {
      plug: async (pid: number) => {
        for (const link of this.#mtus.keys()) await this.#plug(link, number, pid)
      },
      // After an orderly shutdown, the kernel may have deleted the ports already.
      unplug: async () => {
        for (const link of this.#mtus.keys())
          await this.router.try(`ip link delete port${link}-${number}`).catch(() => undefined)
      },
    }
    const disk = join(this.folder, `disk${number}`)
    const machine = await Machine.create(disk, number === 0 ? undefined : cabling)
    this.#machines.push(machine)
    await machine.boot({ waitsForUnits: false })
  }

  async #plug(link: number, number: number, pid: number): Promise<void> {
    const [port, mtu] = [`port${link}-${number}`, this.#mtus[link]]
    const near = `${port} mtu ${mtu} netns ${this.router.systemd.pid}`
    const far = `eth${link} mtu ${mtu} address ${macOf(link, number)} netns ${pid}`
    await execCommand('ip', `link add ${near} type veth peer name ${far}`.split(' '))
    await this.router.sh(`ip link set ${port} master br${link} up`)
  }
}

/** A host keeps its MAC address across reboots, so that its neighbours' ARP entries stay valid. */
function macOf(link: number, number: number): string {
  return `02:00:00:00:${link.toString(16)}:${number.toString(16)}`
}
