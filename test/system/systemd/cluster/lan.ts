/**
 * Fresh systemd hosts with Docker on one LAN, for tests that install the package and form a cluster.
 * Host N has the address 10.99.0.N, and the LAN's resolver is dnsmasq on the router at 10.99.0.254.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import { execCommand } from '../../../../src/base/exec.ts'
import { makeDeb } from '../package/releases.ts'
import { bootSystemd, type SystemdHost } from '../systemd-host.ts'

/** The resolver reads its names from /etc/lan-hosts on SIGHUP. It also has an SOA record for shop.example. */
const START_ROUTER = `
  ip link add br0 up type bridge
  ip address add 10.99.0.254/24 dev br0
  touch /etc/lan-hosts
  systemd-run --quiet --unit=lan-dns --property=Type=forking dnsmasq --no-resolv --no-hosts --local=/#/ --addn-hosts=/etc/lan-hosts \\
    --dns-rr=shop.example,6,016100016200${'00000001'.repeat(5)}`

const startHost = (number: number) => `
  ip link set eth0 up
  ip address add 10.99.0.${number}/24 dev eth0
  ip route add default via 10.99.0.254
  hostname host${number}
  printf 'search corp.example\\nnameserver 10.99.0.254\\n' >/etc/resolv.conf
  mkdir -p /etc/docker
  echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
  systemctl start docker`

/**
 * Builds stand-ins for public images from busybox. The servers reply with their host name, `psql`
 * prints that reply, and `ask-glibc` and `ask-musl` resolve a name as the two C libraries do.
 */
const IMPORT_IMAGES = `
  mkdir -p /tmp/image/bin /tmp/image/lib /tmp/image/lib64; cd /tmp/image
  cp /bin/busybox /usr/bin/ask-glibc /usr/bin/ask-musl bin
  for library in $(ldd /usr/bin/ask-glibc | grep -o '/[^ ]*'); do cp --parents -L $library .; done
  for tool in sh nc wget httpd hostname; do ln -s busybox bin/$tool; done
  printf '#!/bin/sh\\nwget -qO- http://$2:5432\\n' >bin/psql
  printf '#!/bin/sh\\nhostname >/index.html; trap exit TERM; httpd -f -p $1 -h / & wait\\n' >bin/serve
  chmod +x bin/psql bin/serve
  tar -c . | docker import --change 'CMD ["serve", "5432"]' --change 'EXPOSE 5432' - postgres
  tar -c . | docker import --change 'CMD ["serve", "80"]' --change 'EXPOSE 80' - nginx
  docker tag nginx busybox`

/** Makes a host resolve names through systemd-resolved. */
export const USE_RESOLVED = `
  printf '[Resolve]\\nDNS=10.99.0.254\\nDomains=corp.example\\n' >/etc/systemd/resolved.conf
  systemctl start systemd-resolved
  ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
  systemctl restart docker`

/** The result of a script, with standard output and standard error merged. */
export interface ScriptResult {
  readonly output: string
  readonly exitCode: number
}

export class LanHost {
  readonly systemd: SystemdHost

  constructor(systemd: SystemdHost) {
    this.systemd = systemd
  }

  /** Runs a script that stops at the first failure. */
  async try(script: string, input?: string): Promise<ScriptResult> {
    // The eBPF dataplane applies only to processes in the host's cgroup.
    const wrapper =
      'echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs; sh -ec "$1" 2>&1; echo "exit $?"'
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
}

export class Lan {
  /** The directory of the package `navstar_1.0_amd64.deb`, which has the same path on the hosts. */
  readonly folder: string
  readonly #machines: LanHost[] = []

  private constructor(folder: string) {
    this.folder = folder
  }

  /** Boots the router and the hosts. navstar is not installed yet. */
  static async start(hostCount: number): Promise<Lan> {
    const lan = new Lan(await mkdtemp(join(CHECKOUT, '.build/lan-')))
    try {
      await execCommand('mv', [
        await makeDeb(lan.folder, '1.0'),
        join(lan.folder, 'navstar_1.0_amd64.deb'),
      ])
      for (let at = 0; at <= hostCount; at++) lan.#machines.push(new LanHost(await bootSystemd()))
      await lan.router.sh(START_ROUTER)
      await Promise.all(Array.from({ length: hostCount }, (_, at) => lan.#connect(at + 1)))
      return lan
    } catch (error) {
      await lan.close()
      throw error
    }
  }

  get router(): LanHost {
    return this.host(0)
  }

  host(number: number): LanHost {
    const host = this.#machines[number]
    if (host === undefined) throw new Error(`there is no host ${number}`)
    return host
  }

  /** Replaces the names that the LAN's resolver knows, given as lines of a hosts file. */
  async setNames(lines: readonly string[]): Promise<void> {
    await this.router.sh(
      'cat >/etc/lan-hosts; systemctl kill --signal=HUP lan-dns',
      `${lines.join('\n')}\n`,
    )
  }

  async close(): Promise<void> {
    await Promise.all(this.#machines.map(({ systemd }) => systemd.close()))
    await rm(this.folder, { recursive: true })
  }

  async #connect(number: number): Promise<void> {
    const host = this.host(number)
    const ends = `port${number} netns ${this.router.systemd.pid} type veth peer name eth0 netns ${host.systemd.pid}`
    await execCommand('ip', ['link', 'add', ...ends.split(' ')])
    await this.router.sh(`ip link set port${number} master br0 up`)
    await host.sh(startHost(number))
    await host.sh(IMPORT_IMAGES)
  }
}
