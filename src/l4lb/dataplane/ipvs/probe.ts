/**
 * Checks whether the kernel supports IPVS, and the nftables rules that navstar uses together with
 * IPVS.
 */
import { openNamespace } from '../../../kernel/namespace.ts'
import { LIMITS_WITHOUT_NFT, probeIpvsTable } from './nft-rules.ts'

/**
 * Queries the IPVS version, which loads the module if possible. Leaves no kernel objects behind.
 *
 * @returns a description of the dataplane for operators, including its limitations
 * @throws Error with the reason why IPVS is unusable
 */
export async function probeIpvs(): Promise<string> {
  const namespace = await openNamespace()
  try {
    const version = await namespace.ipvs.version()
    if (version === undefined) throw new Error('this kernel has no IPVS (try `modprobe ip_vs`)')
    const description = `IPVS ${version} translates connections in this network namespace`
    if (await probeIpvsTable(namespace.nftables)) return description
    return `${description}; without nft and nf_tables of family inet ${LIMITS_WITHOUT_NFT.join('; ')}`
  } finally {
    namespace.close()
  }
}
