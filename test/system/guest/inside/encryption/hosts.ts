/**
 * Three hosts with real tunnels and IPsec, each with one container in an encrypted network. Gossip
 * is replaced by shared tables.
 */

import { Registry } from 'prom-client'
import { systemClock } from '../../../../../src/base/clock.ts'
import { withHealth } from '../../../../../src/base/health.ts'
import { createLog } from '../../../../../src/base/log.ts'
import { systemRandom } from '../../../../../src/base/random.ts'
import { Scope } from '../../../../../src/base/scope.ts'
import { Table } from '../../../../../src/base/table.ts'
import { createClusterKey, createDerivers } from '../../../../../src/gossip/identity/keyring.ts'
import { openNamespace } from '../../../../../src/kernel/namespace.ts'
import type { Member, NodeId, SubkeyDeriver } from '../../../../../src/model/node.ts'
import {
  type ClusterRecord,
  type GossipRecordId,
  toRecordId,
} from '../../../../../src/model/record.ts'
import { type IpsecSubsystem, startIpsec } from '../../../../../src/overlay/ipsec/ipsec.ts'
import { attachedOf, blockOf, peerOf } from '../../../../overlay/cluster.ts'
import { type Fabric, openFabric } from '../../../kernel/tunnel/fabric.ts'
import { network, startNode, type TestNode } from '../../../kernel/tunnel/node.ts'

/** The numbers of the three hosts. */
export const NUMBERS = [1, 2, 3] as const
const NETWORK = network('secret', 1, { isEncrypted: true })
const TIMING = { propagationMs: 300, graceMs: 500, pollMs: 50 }

export type HostNumber = (typeof NUMBERS)[number]

/** The address of a host's container. */
export function addressIn(number: HostNumber): string {
  return attachedOf(blockOf(NETWORK, number), 1)[0]?.address ?? ''
}

/** Starts and stops the IPsec subsystem of each host, and sets its cluster keys. */
export class EncryptedHosts {
  readonly fabric: Fabric
  readonly #nodes = new Map<HostNumber, TestNode>()
  readonly #containers = new Map<HostNumber, string>()
  readonly #records = new Table<GossipRecordId, ClusterRecord>()
  readonly #members = new Table<NodeId, Member>()
  readonly #secrets = new Map(
    NUMBERS.map((number) => [number, new Table<string, SubkeyDeriver>()] as const),
  )
  readonly #running = new Map<
    HostNumber,
    { readonly scope: Scope; readonly ipsec: IpsecSubsystem }
  >()
  readonly lines: string[] = []

  private constructor(fabric: Fabric) {
    this.fabric = fabric
    this.#records.replace(new Map())
    const alive = { state: 'alive' } as Member // IPsec reads only this field.
    this.#members.replace(new Map(NUMBERS.map((number) => [peerOf(number).node, alive])))
  }

  /** Creates the hosts with their tunnels and containers. */
  static async open(): Promise<EncryptedHosts> {
    const hosts = new EncryptedHosts(await openFabric())
    const peers = NUMBERS.map((number) => peerOf(number, [NETWORK]))
    for (const number of NUMBERS) {
      const path = await hosts.fabric.addHost(number)
      const node = await startNode(path, peerOf(number, [NETWORK]), { networks: [NETWORK], peers })
      hosts.#nodes.set(number, node)
      await node.settled()
      const attached = attachedOf(blockOf(NETWORK, number), 1)
      const { namespace } = await hosts.fabric.addContainer(number, 'm-secret', attached)
      hosts.#containers.set(number, namespace)
    }
    return hosts
  }

  /** The path of the container's namespace. */
  container(number: HostNumber): string {
    return this.#containers.get(number) ?? ''
  }

  /** Sets a host's keyring. Each key is given as the byte that fills it. */
  setKeys(number: HostNumber, { all, used }: { all: readonly number[]; used: number }): void {
    const keys = all.map((byte) => createClusterKey(Buffer.alloc(32, byte)))
    const sending = createClusterKey(Buffer.alloc(32, used))
    this.#secrets.get(number)?.replace(createDerivers(createKeyRingSnapshot(keys, sending)))
  }

  /** Starts a host's IPsec subsystem. */
  async start(number: HostNumber): Promise<void> {
    const node = this.#nodes.get(number)
    if (node === undefined) throw new Error(`there is no host ${number}`)
    const write = (line: string) => void this.lines.push(`${number}: ${line}`)
    const log = createLog('debug', { write })
    const scope = new Scope((error) => write(String(error)))
    const { xfrm, close } = await openNamespace(`/run/netns/${this.fabric.hostName(number)}`)
    scope.defer(close)
    const { node: self, nodeIp } = peerOf(number)
    const ctx = withHealth({
      clock: systemClock,
      random: systemRandom,
      log,
      scope,
      registry: new Registry(),
    })
    const secrets = this.#secrets.get(number) ?? new Table()
    const gossip = { self, records: this.#records, members: this.#members, secrets }
    const { networks, peers, vteps } = node
    const ipsec = startIpsec(
      ctx,
      { xfrm, gossip, networks, peers, vteps, nodeIp: () => nodeIp },
      TIMING,
    )
    ipsec.records.onChange(({ snapshot, keys }) => {
      const changes = [...keys].map((key) => {
        const record = snapshot.rows.get(key)
        const said = record && { ...record, node: self, version: snapshot.revision }
        return [toRecordId(self, key), said] as const
      })
      this.#records.update(changes)
    })
    this.#running.set(number, { scope, ipsec })
  }

  /** Stops a host's IPsec subsystem and leaves its kernel state in place. */
  async stop(number: HostNumber): Promise<void> {
    await this.#running.get(number)?.scope.close()
    this.#running.delete(number)
  }

  /** Waits until no host has pending work. */
  async inSync(): Promise<void> {
    for (let quiet = 0; quiet < 3; ) {
      await systemClock.sleep(50, { signal: AbortSignal.timeout(30_000) })
      const subsystems = [...this.#running.values()].map(({ ipsec }) => ipsec)
      quiet = subsystems.every((ipsec) => ipsec.status().isInSync) ? quiet + 1 : 0
    }
  }

  async close(): Promise<void> {
    for (const number of NUMBERS) await this.stop(number)
    for (const node of this.#nodes.values()) await node.close()
    await this.fabric.close()
  }
}
