/** Runs real ZooKeeper servers from Debian's package on free loopback ports or in a sandbox. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { type AddressInfo, connect, createServer, type Server } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { execCommand } from '../src/base/exec.ts'
import { SupervisedProcess } from './host/supervised-process.ts'

/** The manifest of this jar references all the other jars. */
const ZOOKEEPER_JAR = '/usr/share/java/zookeeper.jar'

const JAVA_FLAGS = [
  '-Xmx64m',
  '-XX:+UseSerialGC',
  '-XX:TieredStopAtLevel=1',
  '-XX:-UsePerfData',
  '-Dzookeeper.forceSync=no',
]

const CONFIGURATION = [
  'tickTime=200', // All timeouts are multiples of the tick, so keep it short.
  ...['initLimit=50', 'syncLimit=15', 'maxSessionTimeout=60000'],
  ...['admin.enableServer=false', '4lw.commands.whitelist=srvr'],
]

/** Three JVMs start slowly on a busy machine. */
const START_MS = 100_000

/** A server that keeps its data across restarts. */
export class ZooKeeperServer {
  readonly port: number
  readonly #directory: string
  /** The path of the network namespace that connects the test hosts, if the server runs there. */
  readonly #fabric: string | undefined
  #process: SupervisedProcess | undefined

  constructor(port: number, directory: string, fabric?: string) {
    this.#fabric = fabric
    this.port = port
    this.#directory = directory
  }

  /**
   * Configures a standalone server that all test hosts can reach, without starting it.
   *
   * @param fabric the path of the network namespace that has the address 10.99.0.254
   */
  static async createOnFabric(stateDirectory: string, fabric: string): Promise<ZooKeeperServer> {
    const home = join(stateDirectory, 'zookeeper')
    const own = [`dataDir=${home}`, 'clientPort=2181', 'preAllocSize=256']
    await mkdir(home)
    await writeFile(join(home, 'zoo.cfg'), [...CONFIGURATION, ...own].join('\n'))
    return new ZooKeeperServer(2181, home, fabric)
  }

  /** The address and port for clients, e.g. `127.0.0.1:2181`. */
  get host(): string {
    return `${this.#fabric === undefined ? '127.0.0.1' : '10.99.0.254'}:${this.port}`
  }

  /** The directory with the server's snapshots and transaction logs. */
  get dataDirectory(): string {
    return join(this.#directory, 'version-2')
  }

  start(): void {
    const main = 'org.apache.zookeeper.server.quorum.QuorumPeerMain'
    const parameters = [...JAVA_FLAGS, '-cp', ZOOKEEPER_JAR, main, './zoo.cfg']
    // The server dies with the test process, even if that is killed.
    const command = ['--pdeathsig', 'KILL', ...this.#enterFabric(), 'java', ...parameters]
    const child = spawn('setpriv', command, { cwd: this.#directory })
    this.#process = new SupervisedProcess(`ZooKeeper ${this.host}`, child)
  }

  /** Waits until the server accepts clients, which implies that it has a quorum. */
  async serving(): Promise<void> {
    const deadlineMs = performance.now() + START_MS
    while (!(await this.#mode()).includes('Mode:')) {
      if (this.#process?.crash !== undefined) throw this.#process.crash
      if (performance.now() > deadlineMs) throw new Error(`ZooKeeper ${this.host} does not serve`)
      await sleep(50)
    }
  }

  async isLeading(): Promise<boolean> {
    return (await this.#mode()).includes('Mode: leader')
  }

  /** Kills the server, simulating a crash. */
  async stop(): Promise<void> {
    await this.#process?.stop()
  }

  #enterFabric(): readonly string[] {
    return this.#fabric === undefined ? [] : ['nsenter', `--net=${this.#fabric}`]
  }

  async #mode(): Promise<string> {
    if (this.#fabric !== undefined) {
      const script = `exec 3<>/dev/tcp/127.0.0.1/${this.port} && printf srvr >&3 && cat <&3`
      // Bash reads ~/.bashrc if its input is a socket, as Node's pipes are.
      const command = ['3', ...this.#enterFabric(), 'bash', '--norc', '-c', script]
      return execCommand('timeout', command).catch(() => '')
    }
    const socket = connect(this.port, '127.0.0.1')
    // Do not half-close: the server would drop the connection without responding.
    socket.write('srvr')
    socket.setTimeout(1_000, () => socket.destroy())
    return text(socket).catch(() => '')
  }
}

/** An ensemble of servers with its own data directory. */
export class ZooKeeperEnsemble {
  readonly servers: readonly ZooKeeperServer[]
  readonly #directory: string

  private constructor(servers: readonly ZooKeeperServer[], directory: string) {
    this.servers = servers
    this.#directory = directory
  }

  /** Starts that many servers and waits until all of them serve. */
  static async start(count: 1 | 3): Promise<ZooKeeperEnsemble> {
    const directory = await mkdtemp(join(tmpdir(), 'nsv-zookeeper-'))
    const ports = await freePorts(count * 3)
    const peers = Array.from({ length: count }, (_, index) => {
      return `server.${index + 1}=127.0.0.1:${ports.splice(count, 2).join(':')}`
    })
    const servers: ZooKeeperServer[] = []
    for (const [index, port] of ports.entries()) {
      const home = join(directory, String(index + 1))
      const own = ['clientPortAddress=127.0.0.1', `dataDir=${home}`, `clientPort=${port}`]
      await mkdir(home)
      await writeFile(join(home, 'myid'), String(index + 1))
      await writeFile(
        join(home, 'zoo.cfg'),
        [...CONFIGURATION, ...own, ...(count > 1 ? peers : [])].join('\n'),
      )
      servers.push(new ZooKeeperServer(port, home))
    }
    const ensemble = new ZooKeeperEnsemble(servers, directory)
    try {
      await ensemble.startAll()
    } catch (error) {
      await ensemble.close()
      throw error
    }
    return ensemble
  }

  /** `127.0.0.1:1,127.0.0.1:2` */
  get hosts(): string {
    return this.servers.map(({ host }) => host).join(',')
  }

  async startAll(): Promise<void> {
    for (const server of this.servers) server.start()
    await Promise.all(this.servers.map((server) => server.serving()))
  }

  async stopAll(): Promise<void> {
    await Promise.all(this.servers.map((server) => server.stop()))
  }

  async close(): Promise<void> {
    await this.stopAll()
    await rm(this.#directory, { recursive: true })
  }
}

/**
 * Returns ports that were free a moment ago. They are below the ephemeral range, where a client
 * that retries a closed port would eventually connect to itself.
 */
async function freePorts(count: number): Promise<number[]> {
  const servers: Server[] = []
  while (servers.length < count) {
    const server = createServer()
    server.listen(20_000 + Math.floor(Math.random() * 12_000), '127.0.0.1')
    const isFree = await once(server, 'listening').then(
      () => true,
      () => false,
    )
    if (isFree) servers.push(server)
  }
  const ports = servers.map((server) => (server.address() as AddressInfo).port)
  await Promise.all(servers.map((server) => once(server.close(), 'close')))
  return ports
}
