/**
 * Runs a real Nomad on a simulated host: a server and a client, with mutual TLS and ACLs. The
 * client listens only on the host's address, as production agents often do.
 */
import { randomUUID } from 'node:crypto'
import { mkdir, readdir, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { firstLine, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { NOMAD_PROGRAM } from '../../feature.ts'

export const SOON = { timeout: 60_000, interval: 100 }

/** The policy that `docs/guides/nomad.md` recommends. */
export const NAVSTAR_POLICY = `
  agent { policy = "read" }
  node { policy = "read" }
  namespace "*" { capabilities = ["read-job"] }`

/**
 * Without a cgroup file system, Nomad leaves its tasks in the host's cgroup and changes nothing on
 * the machine. The process keeps the mount namespace alive across restarts of the client.
 */
const HOLD_MOUNTS = `
  umount --recursive --lazy /sys/fs/cgroup
  mkdir -p /var/lib/cni
  mount -t tmpfs none /var/lib/cni
  mount -t tmpfs none /run/netns
  mount --bind "$1" /etc/resolv.conf
  echo ready
  exec sleep infinity`

const SERVER_PORT = 4656

type Role = 'server' | 'client'

export class RealNomad {
  readonly #host: ClusterHost
  readonly #directory: string
  readonly #managementToken = randomUUID()
  #mountsPid: number | undefined
  #agent: SupervisedProcess | undefined

  constructor(host: ClusterHost, directory: string) {
    this.#host = host
    this.#directory = directory
  }

  /** The options with which navstar accepts Nomad's certificate and presents its own. */
  get tlsFlags(): readonly string[] {
    const [ca, cert, key] = this.#tlsFiles('cli')
    return ['--nomad-ca', ca, '--nomad-cert', cert, '--nomad-key', key]
  }

  /** Creates the configuration, starts both agents and bootstraps the ACLs. */
  async open(): Promise<void> {
    await mkdir(join(this.#directory, 'bin'), { recursive: true })
    for (const name of await readdir('/usr/lib/cni'))
      await symlink(join('/usr/lib/cni', name), join(this.#directory, 'bin', name))
    const certificates = `cd "$1"; "$2" tls ca create
      for role in server client cli; do "$2" tls cert create -$role; done`
    await execCommand('sh', ['-ec', certificates, 'sh', this.#directory, NOMAD_PROGRAM])
    const { sandbox } = this.#host
    const resolvConf = `/etc/netns/${sandbox.namespace}/resolv.conf`
    const mounts = spawnOnHost(sandbox, [
      'unshare',
      '--mount',
      'sh',
      '-ec',
      HOLD_MOUNTS,
      'sh',
      resolvConf,
    ])
    await firstLine(mounts, 'ready')
    this.#mountsPid = mounts.pid
    await this.#startAgent('server', /cluster leadership acquired/)
    const bootstrap = () =>
      this.call('/v1/acl/bootstrap', { BootstrapSecret: this.#managementToken })
    await expect.poll(bootstrap, SOON).toBeDefined()
    // A client that registers before the server has its signing keys retries only after 15 seconds.
    const listKeys = () => this.call<{ keys: object[] }>('/.well-known/jwks.json')
    await expect.poll(async () => (await listKeys()).keys, SOON).not.toHaveLength(0)
    await this.start()
  }

  /** Starts the client, and waits until it has registered. */
  async start(): Promise<void> {
    this.#agent = await this.#startAgent('client', /node registration complete/)
  }

  async #startAgent(role: Role, readyLine: RegExp): Promise<SupervisedProcess> {
    const { sandbox } = this.#host
    const path = join(this.#directory, `${role}.json`)
    await writeFile(path, JSON.stringify(this.#configurationOf(role)))
    const enter = ['nsenter', `--mount=/proc/${this.#mountsPid}/ns/mnt`]
    const command = [...enter, NOMAD_PROGRAM, 'agent', '-config', path]
    const child = spawnOnHost(sandbox, command, { stdio: 'capture' })
    const agent = new SupervisedProcess(`the Nomad ${role}`, child, { cgroup: sandbox.cgroup })
    await agent.waitForOutput(readyLine)
    return agent
  }

  /** Stops the client. Its tasks keep running. After SIGKILL, Nomad would lose their networks. */
  async stop(): Promise<void> {
    await this.#agent?.stop('SIGINT')
  }

  /** Does what `systemctl reload nomad` does. */
  reload(): void {
    this.#agent?.child.kill('SIGHUP')
  }

  /** Sends a request with the management token. It is a POST if there is a body. */
  async call<T>(path: string, body?: object): Promise<T> {
    const [ca, cert, key] = this.#tlsFiles('cli')
    const text = await this.#host.run([
      ...['curl', '-qsS', '--fail-with-body', '--noproxy', '*', '--max-time', '30'],
      ...['--cacert', ca, '--cert', cert, '--key', key],
      ...['--resolve', `localhost:${SERVER_PORT}:${this.#host.ip}`],
      ...(path.endsWith('bootstrap') ? [] : ['-H', `X-Nomad-Token: ${this.#managementToken}`]),
      ...(body ? ['--data-binary', JSON.stringify(body)] : []),
      `https://localhost:${SERVER_PORT}${path}`,
    ])
    return JSON.parse(text || 'null') as T
  }

  async setPolicy(rules: string): Promise<void> {
    await this.call('/v1/acl/policy/navstar', { Name: 'navstar', Rules: rules })
  }

  /** Returns the secret of a new token that has the policy of {@link setPolicy}. */
  async createToken(): Promise<string> {
    const request = { Type: 'client', Policies: ['navstar'] }
    return (await this.call<{ SecretID: string }>('/v1/acl/token', request)).SecretID
  }

  /** Registers a job that is written in HCL. */
  async run(hcl: string): Promise<void> {
    await this.call('/v1/jobs', { Job: await this.call('/v1/jobs/parse', { JobHCL: hcl }) })
  }

  /** Lists the events of all tasks and the failed placements, to explain a failed test. */
  async describeTasks(): Promise<string> {
    type Tasks = Record<string, { Events: { DisplayMessage: string }[] }>
    const allocations =
      await this.call<{ Name: string; TaskStates: Tasks | null }[]>('/v1/allocations')
    const evaluations = await this.call<{ FailedTGAllocs: object | null }[]>('/v1/evaluations')
    const events = (tasks: Tasks | null) =>
      Object.values(tasks ?? {}).flatMap(({ Events }) => Events.map((each) => each.DisplayMessage))
    return [
      ...allocations.map(({ Name, TaskStates }) => `${Name}: ${events(TaskStates).join('; ')}`),
      ...evaluations.flatMap(({ FailedTGAllocs: failed }) =>
        failed ? JSON.stringify(failed) : [],
      ),
    ].join('\n')
  }

  #tlsFiles(role: Role | 'cli') {
    const path = (name: string) => join(this.#directory, `${name}.pem`)
    const own = `global-${role}-nomad`
    return [path('nomad-agent-ca'), path(own), path(`${own}-key`)] as const
  }

  #configurationOf(role: Role): object {
    const [ca_file, cert_file, key_file] = this.#tlsFiles(role)
    return {
      data_dir: join(this.#directory, role),
      ports: { http: role === 'server' ? SERVER_PORT : 4646 },
      bind_addr: this.#host.ip,
      disable_update_check: true,
      server: { enabled: role === 'server', bootstrap_expect: 1, heartbeat_grace: '5m' },
      client: {
        enabled: role === 'client',
        servers: [this.#host.ip],
        network_interface: 'eth0',
        cpu_total_compute: 10_000,
        cni_path: join(this.#directory, 'bin'),
        cni_config_dir: join(this.#directory, 'cni'),
        options: {
          'fingerprint.denylist': 'env_aws,env_gce,env_azure,env_digitalocean,consul,vault',
          'driver.allowlist': 'raw_exec',
        },
      },
      consul: { auto_advertise: false, server_auto_join: false, client_auto_join: false },
      plugin: [{ raw_exec: [{ config: [{ enabled: true }] }] }],
      acl: { enabled: true, token_ttl: '1s', policy_ttl: '1s' },
      tls: { http: true, verify_https_client: true, ca_file, cert_file, key_file },
    }
  }
}
