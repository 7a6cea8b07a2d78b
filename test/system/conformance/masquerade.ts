/**
 * The iptables rules that an operator must add for IPVS on a kernel without nftables family inet.
 */
import { execCommand } from '../../../src/base/exec.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { probeIpvsTable } from '../../../src/l4lb/dataplane/ipvs/nft-rules.ts'
import { ADDRESSES, BRIDGE, type Sandbox } from './network.ts'

/** The containers' bridge and the uplink. */
const SUBNETS = ([4, 6] as const).flatMap((family) => {
  const prefix = family === 4 ? 24 : 64
  return [BRIDGE[family], ADDRESSES.host[family]].map((address) => `${address}/${prefix}`)
})

/** Whether the kernel has nf_tables for IPv4 and IPv6. */
export async function hasNftables({ paths }: Sandbox): Promise<boolean> {
  return supportsInetTables(paths.hostNamespace)
}

/** Adds iptables rules on the host if the dataplane cannot create its helper table. */
export async function masqueradeForIpvs(places: Sandbox): Promise<void> {
  if (await hasNftables(places)) return
  await masqueradeHairpin(places.namespace('host'), SUBNETS)
}

/** Whether the namespace at a path can have tables of family inet. */
export async function supportsInetTables(path: string): Promise<boolean> {
  const opened = await openNamespace(path)
  try {
    return await probeIpvsTable(opened.nftables)
  } finally {
    opened.close()
  }
}

/** Exempts VIPs from port mappings that match all addresses of the host. */
export async function exemptVipsFromPortMaps(
  namespace: string,
  ranges: readonly string[],
): Promise<void> {
  for (const range of ranges) {
    for (const chain of ['PREROUTING', 'OUTPUT']) {
      await changeNat(namespace, range, `-I ${chain} -d ${range} -j ACCEPT`)
    }
  }
}

/** Masquerades only hairpin traffic, which IPVS forwards back into the subnet that it came from. */
export async function masqueradeHairpin(
  namespace: string,
  subnets: readonly string[],
): Promise<void> {
  for (const subnet of subnets) {
    const rule =
      `-A POSTROUTING -s ${subnet} -d ${subnet} -m addrtype ! --src-type LOCAL ` +
      '-m ipvs --ipvs --vdir ORIGINAL --vmethod MASQ -j MASQUERADE'
    await changeNat(namespace, subnet, rule)
  }
}

/** Uses the legacy iptables command for the subnet's address family. */
async function changeNat(namespace: string, subnet: string, rule: string): Promise<void> {
  const command = subnet.includes(':') ? 'ip6tables-legacy' : 'iptables-legacy'
  await execCommand('ip', ['netns', 'exec', namespace, command, '-t', 'nat', ...rule.split(' ')])
}
