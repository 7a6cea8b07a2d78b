/** Probes whether the kernel's nftables supports every expression and set type that we use. */
import { openNamespace } from '../../../kernel/namespace.ts'
import type { NftOperation } from '../../../kernel/nftables.ts'
import type { NftChain } from '../../../kernel/nftables-expr.ts'
import { dispatchRule } from './rules.ts'
import { buildSets, buildSlotChain, buildStaticChains, DISPATCH_CHAIN } from './ruleset.ts'
import type { SlotSelector } from './slot-selector.ts'

/**
 * Creates the rule set in a temporary table and deletes that table in the same transaction, so the
 * rules never see a packet.
 *
 * @param path the network namespace to test; defaults to that of this process
 * @returns a description of the dataplane for operators
 * @throws Error with the kernel's error if the rule set is rejected
 */
export async function probeNftables(path?: string): Promise<string> {
  const namespace = await openNamespace(path)
  try {
    const results = await namespace.nftables.transaction(buildProbeOperations('navstar-trial'))
    const failure = results.find(({ errno }) => errno !== 0)
    if (failure !== undefined) {
      throw new Error(`nf_tables rejected the rule set: ${failure.name} ${failure.message ?? ''}`)
    }
    return 'nf_tables translates destinations per connection, in this network namespace'
  } finally {
    namespace.close()
  }
}

/** One sample of each backend selection method, so that the probe tests every kind of rule. */
const SELECTORS = [
  { slots: 2, method: 'random' },
  { slots: 2, method: 'turns0' },
  { slots: 64, method: 'client' },
] as const satisfies readonly SlotSelector[]

function buildProbeOperations(table: string): NftOperation[] {
  const slotChains = ([4, 6] as const).flatMap((family) =>
    SELECTORS.map((selector) => buildSlotChain(family, selector)),
  )
  const rules = [dispatchRule(4, SELECTORS[0]), dispatchRule(6, SELECTORS[0])]
  const services = { name: DISPATCH_CHAIN, rules }
  const chains: NftChain[] = [services, ...buildStaticChains([]), ...slotChains]
  return [
    { kind: 'addTable', table },
    ...buildSets().map(
      ({ name, spec }): NftOperation => ({ kind: 'addSet', table, set: name, setSpec: spec }),
    ),
    ...chains.map(
      ({ name, hook }): NftOperation => ({
        kind: 'addChain',
        table,
        chain: name,
        ...(hook && { hook }),
      }),
    ),
    ...chains.flatMap(({ name, rules }) =>
      rules.map(
        (expressions): NftOperation => ({ kind: 'addRule', table, chain: name, expressions }),
      ),
    ),
    { kind: 'deleteTable', table },
  ]
}
