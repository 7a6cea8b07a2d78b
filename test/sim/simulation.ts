/**
 * Runs unmodified engines in virtual time, with all randomness derived from one seed. The same
 * seed and the same calls reproduce a run event by event.
 *
 * The simulation omits the transport's handshake (one round trip at first contact) and the CPU
 * time of the daemons.
 */
import { type Random, seededRandom } from '../../src/base/random.ts'
import type { Effect, EngineInput } from '../../src/gossip/engine/effects.ts'
import { GossipEngine } from '../../src/gossip/engine/engine.ts'
import type { EngineSettings } from '../../src/gossip/engine/settings.ts'
import { type Timer, TimerQueue } from '../../src/gossip/engine/timers.ts'
import type { AliveMessage, MessageSigner, SignedMessage } from '../../src/gossip/wire/messages.ts'
import type { Endpoint } from '../../src/model/endpoint.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Tamperer } from './byzantine.ts'
import { Delivery } from './delivery.ts'
import type { CreateSigner, OpenEngine } from './factories.ts'
import { createFakeSigner } from './fake-signer.ts'
import { type Changes, Host, type Journal } from './host.ts'
import { Network, type NetworkSettings } from './network.ts'
import { Traffic } from './traffic.ts'

/** An observer of every step in a simulation. */
export interface Watcher {
  /** Called when a daemon starts, before its engine handles any input. */
  onStarted?(host: Host): void
  /** Called when a daemon stops, while its engine can still be inspected. */
  onStopped?(host: Host): void
  /** Called when a host signs a message. */
  onSigned?(host: Host, signedMessage: SignedMessage): void
  /** Called after an engine has handled an input. */
  onHandled?(host: Host, input: EngineInput, effects: readonly Effect[]): void
}

export interface SimulationOptions {
  /** Selects the hosts without traffic. By default all hosts have traffic. */
  readonly isIdle?: (host: Host) => boolean
  readonly seed: number
  readonly engineSettings: EngineSettings
  readonly network: NetworkSettings
  /** Defaults to the production engine. */
  readonly openEngine?: OpenEngine
  /** Defaults to fake signatures. */
  readonly createSigner?: CreateSigner
  /** If true, every message is encoded and decoded. Otherwise objects are passed by reference. */
  readonly isCoded?: boolean
  /** Tampers with the messages of Byzantine hosts. */
  readonly tamperer?: Tamperer
}

/** The wall-clock time at which every simulation starts, 2025-11-20T00:00:00Z. */
const BEGIN_MS = 1_763_596_800_000
const PORT = 62501

/** A simulated cluster with its network. */
export class Simulation {
  readonly network: Network
  readonly traffic: Traffic
  readonly watchers: Watcher[] = []
  readonly random: Random
  readonly options: SimulationOptions
  readonly #timers = new TimerQueue(() => this.#nowMs)
  readonly hosts: Host[] = []
  readonly #byAddress = new Map<Ip, Host>()
  #addressCount = 0
  readonly #post: Delivery
  #nowMs = 0
  #eventCount = 0

  constructor(options: SimulationOptions) {
    this.options = options
    this.random = seededRandom(options.seed)
    this.network = new Network(options.network, this.random)
    this.traffic = new Traffic()
    this.#post = new Delivery(this)
  }

  get nowMs(): number {
    return this.#nowMs
  }

  get eventCount(): number {
    return this.#eventCount
  }

  /** Adds a machine without a running daemon. */
  addHost(): Host {
    const host = new Host(this.hosts.length, this.#nextEndpoint())
    this.hosts.push(host)
    this.#byAddress.set(host.endpoint.address, host)
    return host
  }

  /** Gives a machine a new address, which its daemon uses from the next start. */
  move(host: Host): void {
    this.#byAddress.delete(host.endpoint.address)
    host.endpoint = this.#nextEndpoint()
    this.#byAddress.set(host.endpoint.address, host)
  }

  /** Returns the machine at an endpoint. */
  #hostAt({ address, port }: Endpoint): Host | undefined {
    const host = this.#byAddress.get(address)
    return host?.endpoint.port === port ? host : undefined
  }

  #nextEndpoint(): Endpoint {
    const number = ++this.#addressCount
    const address = `10.${number >> 16}.${(number >> 8) & 255}.${number & 255}` as Ip
    return { address, port: PORT }
  }

  /** Returns the signer for the host's next start. */
  #signerOf(host: Host): MessageSigner {
    const { createSigner = createFakeSigner, seed } = this.options
    host.signer ??= createSigner(`${seed}/${host.index}/${++host.identity}`)
    return host.signer
  }

  /** Returns the alive message that the host would send if it started now. */
  aliveMessageOf(host: Host): AliveMessage {
    const signer = this.#signerOf(host)
    return this.#listenTo(host, signer).sign<AliveMessage>({
      kind: 'alive',
      protocol: 1,
      node: signer.node,
      publicKey: signer.publicKey,
      endpoint: host.endpoint,
      incarnation: firstNumberOf(host, 'incarnation', this.#nowMs),
      isLeaving: false,
      keyProof: signer.keyProof,
    })
  }

  /** Wraps a signer, so that the watchers are notified of every signature. */
  #listenTo(host: Host, signer: MessageSigner): MessageSigner {
    return {
      ...signer,
      sign: (signedMessage) => {
        const signed = signer.sign(signedMessage)
        for (const watcher of this.watchers) watcher.onSigned?.(host, signed as SignedMessage)
        return signed
      },
    }
  }

  /** Starts the daemon. `known` replaces the cached members on its disk. */
  start(host: Host, seeds: readonly Endpoint[] = [], known?: readonly AliveMessage[]): void {
    const members = known ?? host.disk?.members ?? []
    if (host.isUp) return
    const signer = this.#signerOf(host)
    host.signer = signer
    host.life++
    host.startedMs = this.#nowMs
    host.clockOffsetMs = Math.floor(this.random.next() * 1e6)
    host.isPublished = false
    host.pausedUntilMs = 0
    const { openEngine = (options) => new GossipEngine(options) } = this.options
    host.engine = openEngine({
      signer: this.#listenTo(host, signer),
      endpoint: host.endpoint,
      incarnation: firstNumberOf(host, 'incarnation', this.#nowMs),
      firstVersion: firstNumberOf(host, 'version', this.#nowMs),
      seed: Math.floor(this.random.next() * 2 ** 32),
      settings: this.options.engineSettings,
    })
    for (const watcher of this.watchers) watcher.onStarted?.(host)
    const { entries = [], savedMs = 0 } = host.disk?.journal ?? {}
    if (this.#nowMs - savedMs <= this.options.engineSettings.retentionMs)
      host.engine.restore(entries, this.#nowMs + host.clockOffsetMs)
    this.#handle(host, host.engine, { kind: 'start', seeds, members })
    if (this.options.isIdle?.(host)) this.input(host, { kind: 'traffic', isIdle: true })
  }

  /** Kills the daemon. If it loses its disk, it restarts with a new identity. */
  crash(host: Host, { keepsDisk }: { readonly keepsDisk: boolean }): void {
    const { engine, signer } = host
    if (engine === undefined || signer === undefined) return
    for (const watcher of this.watchers) watcher.onStopped?.(host)
    host.disk = keepsDisk
      ? {
          signer,
          incarnation: engine.incarnation,
          version: engine.version,
          members: engine.aliveMessages(),
          journal: this.#journalAfterCrash(host, engine),
        }
      : undefined
    if (!keepsDisk) host.signer = undefined
    host.engine = undefined
    host.inbox = []
    host.inboxDatagrams = 0
    host.queuedDueMs = Number.POSITIVE_INFINITY
  }

  /** Every third crash of a host leaves the journal of its previous run, or none after its first. */
  #journalAfterCrash(host: Host, engine: GossipEngine): Journal | undefined {
    if ((host.index + host.life) % 3 === 2) return host.disk?.journal
    const entries = engine.savedNodes().map((node) => engine.exportNode(node, 0))
    return { entries, savedMs: this.#nowMs }
  }

  /** Stalls the daemon. It handles no input, and detects the stall through a late tick. */
  pause(host: Host, durationMs: number): void {
    if (!host.isUp) return
    const { life } = host
    const { dueMs } = this.at(this.#nowMs + durationMs, () => {
      if (host.life === life && host.pausedUntilMs <= this.#nowMs) this.#resume(host)
    })
    host.pausedUntilMs = Math.max(host.pausedUntilMs, dueMs)
  }

  #resume(host: Host): void {
    const { inbox } = host
    host.inbox = []
    host.inboxDatagrams = 0
    host.queuedDueMs = Number.POSITIVE_INFINITY
    if (host.engine === undefined) return
    if (this.#localDueMs(host, host.engine) <= this.#nowMs) {
      this.#handle(host, host.engine, { kind: 'tick' })
    }
    for (const input of inbox) this.input(host, input)
    if (host.engine !== undefined) this.#scheduleTick(host, host.engine)
  }

  isPaused(host: Host): boolean {
    return host.pausedUntilMs > this.#nowMs
  }

  /** Publishes changes of a host's records, which survive restarts of the daemon. */
  publish(host: Host, changes: Changes): void {
    for (const [id, record] of changes) {
      if (record === undefined) host.own.delete(id)
      else host.own.set(id, record)
    }
    if (host.isPublished) this.input(host, { kind: 'publish', changes, isComplete: true })
  }

  /** Publishes all records of the host, as a daemon does once its sources are complete. */
  publishAll(host: Host, gone: Changes = []): void {
    if (!host.isUp) return
    host.isPublished = true
    this.input(host, { kind: 'publish', changes: [...host.own, ...gone], isComplete: true })
  }

  /** Schedules an action at a virtual time. */
  at(timeMs: number, act: () => void): Timer {
    return this.#timers.after(Math.max(0, timeMs - this.#nowMs), () => {
      this.#eventCount++
      act()
    })
  }

  runUntil(endMs: number): void {
    while (this.#timers.nextDueMs <= endMs) {
      this.#nowMs = this.#timers.nextDueMs
      this.#timers.fire()
    }
    this.#nowMs = endMs
  }

  runFor(durationMs: number): void {
    this.runUntil(this.#nowMs + durationMs)
  }

  #tick(host: Host): void {
    if (host.engine === undefined || this.isPaused(host)) return
    host.queuedDueMs = Number.POSITIVE_INFINITY
    if (this.#localDueMs(host, host.engine) > this.#nowMs) this.#scheduleTick(host, host.engine)
    else this.#handle(host, host.engine, { kind: 'tick' })
  }

  #localDueMs(host: Host, engine: GossipEngine): number {
    return engine.nextDueMs - host.clockOffsetMs
  }

  #scheduleTick(host: Host, engine: GossipEngine): void {
    const dueMs = this.#localDueMs(host, engine)
    if (dueMs >= host.queuedDueMs) return
    host.queuedDueMs = dueMs
    host.tick?.cancel()
    const tickMs = Math.max(dueMs, this.#nowMs) + this.network.latenessMs() + 0.001
    host.tick = this.at(tickMs, () => this.#tick(host))
  }

  /** Delivers an input to a daemon, or queues it while the daemon is stalled. */
  input(host: Host, input: EngineInput): void {
    if (host.engine === undefined) return
    if (this.isPaused(host)) host.inbox.push(input)
    else this.#handle(host, host.engine, input)
  }

  #handle(host: Host, engine: GossipEngine, input: EngineInput): void {
    const effects = engine.handle(input, this.#nowMs + host.clockOffsetMs)
    for (const watcher of this.watchers) watcher.onHandled?.(host, input, effects)
    for (const effect of effects) {
      if (effect.kind === 'send') this.#post.send(host, this.#hostAt(effect.to.endpoint), effect)
    }
    this.#scheduleTick(host, engine)
  }
}

/** Returns the first incarnation or version of a daemon that starts at this time. */
function firstNumberOf(host: Host, kind: 'incarnation' | 'version', nowMs: number): number {
  const dateSeconds = Math.floor((BEGIN_MS + nowMs + host.dateOffsetMs) / 1000)
  return Math.max(dateSeconds * 2 ** 20, (host.disk?.[kind] ?? 0) + 1)
}
