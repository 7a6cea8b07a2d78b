/** A fixture for the modules that broadcast and request records. */
import type { Protocols } from '../../../src/gossip/engine/engine.ts'
import type { NodeId } from '../../../src/model/node.ts'
import { EngineHarness, overrideGetter } from './harness.ts'

/** A node whose peers are all its ring neighbours. */
export class PlumtreeFixture {
  readonly harness: EngineHarness = new EngineHarness('self', { chunkBytes: 2000 })
  readonly peers: readonly NodeId[]
  readonly rings: EngineHarness['ctx']['peers']
  readonly links: Protocols['links']
  readonly replicas: Protocols['replicas']
  readonly missing: Protocols['missing']
  readonly plumtree: Protocols['plumtree']
  readonly ownAhead: number[] = []
  previousRunCalls = 0
  isSilent = false

  constructor(...names: readonly string[]) {
    this.peers = this.harness.addMembers(...names)
    const { peers } = this.harness.ctx
    const { links, replicas, missing, plumtree, localRecords } = this.harness.modules
    this.rings = peers
    this.links = links
    this.replicas = replicas
    this.missing = missing
    this.plumtree = plumtree
    localRecords.jumpAbove = (version) => this.ownAhead.push(version)
    localRecords.onPreviousRun = () => this.previousRunCalls++
    overrideGetter(localRecords, 'hasPublished', () => !this.isSilent)
  }
}
