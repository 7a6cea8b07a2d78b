/**
 * A fixture for `navstar-cni`: a host namespace with the bridge of the network `dcos`, container
 * namespaces, and the daemon's CNI server.
 */
import { spawn } from 'node:child_process'
import { mkdtemp, readdir, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Registry } from 'prom-client'
import { systemClock } from '../../../src/base/clock.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Scope } from '../../../src/base/scope.ts'
import { startCni } from '../../../src/cni/cni.ts'
import type { ContainerIpam } from '../../../src/model/attachment.ts'
import { attachmentKeyOf } from '../../../src/model/attachment.ts'
import type { NetworkName } from '../../../src/model/network.ts'
import {
  addNamespaces,
  ipBatch,
  ipIn,
  removeNamespaces,
  setSysctls,
} from '../../../testbed/network/ip-command.ts'
import { recordedAddresses } from '../../cni/recorded-addresses.ts'
import { removeOrphans } from './tunnel/fabric.ts'

/** The plugin executable that container runtimes invoke. */
export const EXECUTABLE: string = join(import.meta.dirname, '../../../native/cni/navstar-cni')

const PREFIX = 'nsk'

export interface PluginCall {
  readonly verb: string
  readonly configuration: object
  /** The container id, which is also the name of its namespace. */
  readonly container: string
  /** Overrides the command, with another plugin or a wrapper such as `strace … navstar-cni`. */
  readonly command?: readonly string[]
  /** Kills the plugin if it is still running after this time. */
  readonly killAfterMs?: number
  /** Additional environment variables. An undefined value removes the variable. */
  readonly environment?: Readonly<Record<string, string | undefined>>
}

export interface PluginOutcome {
  /** The exit code, or undefined if the plugin was killed. */
  readonly code: number | undefined
  /** The parsed JSON from standard output, if there was any. */
  // biome-ignore lint/suspicious/noExplicitAny: tests inspect arbitrary fields of CNI results
  readonly output: any
  readonly errors: string
}

export class CniHost {
  readonly name: string = `${PREFIX}-${process.pid}-host`
  /** The IPAM that the next daemon will use. */
  addresses: ContainerIpam
  readonly directory: string
  readonly queueDirectory: string
  #daemon: Scope | undefined
  readonly #scope = new Scope((error) => console.error(error))
  readonly #containers: string[] = []

  private constructor(directory: string, addresses?: ContainerIpam) {
    this.directory = directory
    // Speed up the uptime to shorten the address cooldown, since tests attach hundreds of
    // containers.
    const boot = { id: '1', uptimeMs: () => systemClock.nowMs() * 1000 }
    const parts = { stateDirectory: directory, clock: systemClock, scope: this.#scope, boot }
    this.addresses = addresses ?? recordedAddresses(parts)
    this.queueDirectory = join(directory, 'queue')
  }

  /** Creates the host and starts its daemon, by default with a new IPAM. */
  static async open(addresses?: ContainerIpam): Promise<CniHost> {
    await removeOrphans(`${PREFIX}-`)
    const host = new CniHost(await mkdtemp(join(tmpdir(), `${PREFIX}-`)), addresses)
    await addNamespaces(host.name)
    await setSysctls(host.name)
    await ipIn(host.name, [
      'link set lo up',
      'link add m-dcos type bridge',
      'link set m-dcos mtu 1420 up',
      'address add 9.0.1.1/24 dev m-dcos',
      'address add fd01:b::1:0:0:1/80 dev m-dcos nodad',
    ])
    await host.startDaemon()
    return host
  }

  async startDaemon(): Promise<void> {
    const scope = new Scope((error) => console.error(error))
    const options = {
      socketPath: join(this.directory, 'cni.sock'),
      queueDirectory: this.queueDirectory,
    }
    const ctx = { clock: systemClock, log: silentLog, registry: new Registry(), scope }
    await startCni(ctx, options, this.addresses)
    this.#daemon = scope
  }

  async stopDaemon(): Promise<void> {
    await this.#daemon?.close()
  }

  /** Returns the CNI configuration of the network `dcos`, pointing to this host's daemon. */
  configuration(more: object = {}): object {
    const paths = { socket: join(this.directory, 'cni.sock'), queue: this.queueDirectory }
    return { cniVersion: '1.1.0', name: 'dcos', type: 'navstar-cni', ...paths, ...more }
  }

  /** Creates a container namespace and returns its name, which is also the container id. */
  async addContainer(): Promise<string> {
    const name = `${PREFIX}-${process.pid}-${this.#containers.length}`
    this.#containers.push(name)
    await addNamespaces(name)
    return name
  }

  async removeContainer(name: string): Promise<void> {
    await ipBatch([`netns delete ${name}`])
  }

  /** Invokes a plugin as a container runtime does. */
  async call({ verb, configuration, container, ...how }: PluginCall): Promise<PluginOutcome> {
    const { command = [EXECUTABLE], environment, killAfterMs } = how
    const child = spawn('nsenter', [`--net=/run/netns/${this.name}`, ...command], {
      env: {
        PATH: process.env['PATH'],
        CNI_COMMAND: verb,
        CNI_CONTAINERID: container,
        CNI_NETNS: `/run/netns/${container}`,
        CNI_IFNAME: 'eth0',
        CNI_PATH: `${join(EXECUTABLE, '..')}:/usr/lib/cni`,
        ...environment,
      },
    })
    child.stdin.on('error', () => undefined) // The plugin may exit before it reads its input.
    child.stdin.end(JSON.stringify(configuration))
    const texts = { stdout: '', stderr: '' }
    child.stdout.on('data', (chunk) => (texts.stdout += chunk))
    child.stderr.on('data', (chunk) => (texts.stderr += chunk))
    const { promise, resolve } = Promise.withResolvers<number | null>()
    child.once('close', resolve)
    const timer = killAfterMs && setTimeout(() => child.kill('SIGKILL'), killAfterMs)
    const code = await promise
    clearTimeout(timer)
    const output = texts.stdout === '' ? undefined : JSON.parse(texts.stdout)
    return { code: code ?? undefined, output, errors: texts.stderr }
  }

  /** Lists the remaining veth pairs, allocated addresses and queued releases. */
  async leaks(): Promise<readonly string[]> {
    const queued = await readdir(this.queueDirectory).catch(() => [])
    const held = this.addresses.attachmentsOf('dcos' as NetworkName)
    return [...(await this.veths()), ...held.map(attachmentKeyOf), ...queued]
  }

  /** Lists the host ends of veth pairs. */
  async veths(): Promise<readonly string[]> {
    const links = await this.show(this.name, ['link', 'show', 'type', 'veth'])
    return links.map((link) => String(link['ifname']))
  }

  /** Returns the parsed output of `ip -json` in a namespace. */
  async show(
    namespace: string,
    words: readonly string[],
  ): Promise<readonly Record<string, unknown>[]> {
    const text = await execCommand('ip', ['-n', namespace, '-json', ...words])
    return JSON.parse(text || '[]') as Record<string, unknown>[]
  }

  /**
   * Tests a round trip by connecting to a closed port and expecting the connection to be refused.
   */
  async reaches(namespace: string, address: string): Promise<boolean> {
    const attempt = ['timeout', '2', 'bash', '-c', `< /dev/tcp/${address}/9`]
    return execCommand('ip', ['netns', 'exec', namespace, ...attempt]).then(
      () => true,
      (error: Error) => error.message.includes('Connection refused'),
    )
  }

  /** Returns the iptables NAT rules. */
  rules(): Promise<string> {
    return execCommand('ip', ['netns', 'exec', this.name, 'iptables', '-t', 'nat', '-L', '-n'])
  }

  async close(): Promise<void> {
    await this.stopDaemon()
    await this.#scope.close()
    await removeNamespaces([this.name, ...this.#containers])
    await rm(this.directory, { recursive: true, force: true })
  }
}
