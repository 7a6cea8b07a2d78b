/**
 * The allocation store of a chaos run. A run has a home store, embedded or ZooKeeper. A fault that
 * needs the other kind moves the store there and back with `navstar cluster store move`.
 */
import { cp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { setTimeout as sleep } from 'node:timers/promises'
import type { StoreView } from '../../src/api/routes/store.ts'
import type { Cluster } from '../cluster/cluster.ts'
import type { ClusterHost } from '../host/cluster-host.ts'
import type { ZooKeeperServer } from '../zookeeper.ts'

export type ChaosStoreKind = 'embedded' | 'zookeeper'

/** The ways in which a store returns from an outage. */
export type StoreDamage = 'intact' | 'emptied' | 'restored'

interface ChaosStoreOptions {
  readonly home: ChaosStoreKind
  readonly cluster: Cluster
  readonly zooKeeper: ZooKeeperServer
  /** The directory for the store's backup. */
  readonly directory: string
  readonly startDaemon: (host: ClusterHost) => Promise<void>
}

export class ChaosStore {
  readonly #options: ChaosStoreOptions
  readonly #backup: string

  constructor(options: ChaosStoreOptions) {
    this.#options = options
    this.#backup = join(options.directory, 'store-backup')
  }

  /** The value of `overlay-store` on all hosts. It never changes during a run. */
  get configured(): string {
    const { home, cluster } = this.#options
    return home === 'embedded' ? `node://${cluster.host('h1').ip}` : this.#zooKeeperUrl
  }

  get #zooKeeperUrl(): string {
    return `zk://${this.#options.zooKeeper.host}/navstar`
  }

  /** Returns the host that holds the store, or undefined if the store is in ZooKeeper. */
  async findHolder(): Promise<ClusterHost | undefined> {
    const { cluster } = this.#options
    const { location } = await readView(cluster.host('h1'))
    return cluster.hosts.find(({ ip }) => location === `node://${ip}`)
  }

  /** Runs `navstar cluster store move` on `operator`. Without `holder`, the target is ZooKeeper. */
  async move(operator: ClusterHost, holder?: ClusterHost): Promise<void> {
    await operator.navstar('cluster', 'store', 'move', holder?.ip ?? this.#zooKeeperUrl)
  }

  /** Moves the store back to ZooKeeper if that is its home. Call it while all daemons run. */
  async returnHome(operator: ClusterHost): Promise<void> {
    if (this.#options.home === 'zookeeper') await this.move(operator)
  }

  async backUp(): Promise<void> {
    const holder = await this.findHolder()
    if (holder === undefined)
      return cp(this.#options.zooKeeper.dataDirectory, this.#backup, { recursive: true })
    using database = new DatabaseSync(await findFile(holder), { timeout: 5000 })
    database.prepare('VACUUM INTO ?').run(this.#backup)
  }

  /** Kills ZooKeeper or the holder's daemon, damages the data, and starts it. Returns its name. */
  async restart(damage: StoreDamage, downMs: number): Promise<string> {
    const { zooKeeper, startDaemon } = this.#options
    const holder = await this.findHolder()
    const data = holder === undefined ? zooKeeper.dataDirectory : await findFile(holder)
    await (holder?.killDaemon() ?? zooKeeper.stop())
    await sleep(downMs)
    if (damage !== 'intact')
      for (const suffix of ['', '-wal', '-shm'])
        await rm(data + suffix, { recursive: true, force: true })
    if (damage === 'restored') await cp(this.#backup, data, { recursive: true })
    if (holder !== undefined) {
      await startDaemon(holder)
      return holder.name
    }
    zooKeeper.start()
    await zooKeeper.serving()
    return 'ZooKeeper'
  }
}

async function readView(host: ClusterHost): Promise<StoreView> {
  return JSON.parse(await host.waitFor('/v1/navstar/store')) as StoreView
}

async function findFile(holder: ClusterHost): Promise<string> {
  const file = (await readView(holder)).holder?.file
  if (file === undefined) throw new Error(`${holder.name} does not hold the store`)
  return file
}
