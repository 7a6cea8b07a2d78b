/** Probes whether `nft` and the kernel support the rules of the nftables dataplane. */
import { openNamespace } from '../../../kernel/namespace.ts'
import { checkTable } from '../../../kernel/nftables-table.ts'
import { BALANCER_TABLE, NFT_TABLE_NAME } from './ruleset.ts'

/**
 * Changes nothing. A table that is already loaded needs no `nft`, and must not be abandoned for lack of it.
 *
 * @param path the network namespace to test; defaults to that of this process
 * @returns a description of the dataplane for operators
 * @throws NavstarError `NFT_FAILED`, `KERNEL_READ_FAILED`
 */
export async function probeNftables(path?: string): Promise<string> {
  const { nftables, close } = await openNamespace(path)
  try {
    if (!(await nftables.table(NFT_TABLE_NAME))) await checkTable(nftables, BALANCER_TABLE)
    return 'nf_tables translates destinations per connection, in this network namespace'
  } finally {
    close()
  }
}
