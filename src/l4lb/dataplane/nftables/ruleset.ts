/**
 * The nftables table `inet navstar`, which balances connections to VIPs. Its rules are the same on every
 * host, so a change of a service touches only set elements. `selection.ts` has the chains that pick a
 * backend, and `retry.ts` those that spare a connect its refusal.
 */

import { ENTRY_MARKS, formatMark, INGRESS_MARK } from '../../../kernel/marks.ts'
import { countRejection, REJECTION_SETS } from '../../../kernel/nftables-rejections.ts'
import {
  type NftSetSpec,
  type NftSets,
  nftSet,
  setsPerFamily,
} from '../../../kernel/nftables-sets.ts'
import type { NftTableSpec } from '../../../kernel/nftables-table.ts'
import { type NftFamily, type NftText, nft, perFamily } from '../../../kernel/nftables-text.ts'
import { CALLER_IDLE_MS } from '../../../model/caller.ts'
import { TUNNEL_LINK, VXLAN_PORT } from '../../../model/network.ts'
import { countHandshake, HANDSHAKE_SETS, vipAndBackend } from '../handshake-rules.ts'
import { RETURN_PATH_CHAIN, RETURN_SETS } from '../return-path.ts'
import { CALLER_SETS } from './callers.ts'
import { RETRY_CHAINS, RETRY_SETS } from './retry.ts'
import { SELECTION_CHAINS, SELECTION_SETS } from './selection.ts'

export const NFT_TABLE_NAME = 'navstar'

/** The byte lengths of keys and values by IP version. Fields are padded to 4 bytes. */
export const ELEMENT_BYTES = {
  4: { vipKey: 12, endpoint: 8 },
  6: { vipKey: 24, endpoint: 20 },
} as const

const SETS: NftSets = {
  ...setsPerFamily(({ address, endpoint }) => {
    const backend = `${address} . inet_service`
    return {
      vips: nftSet(endpoint),
      // The parts of the VIP ranges that the host does not use itself.
      ranges: nftSet(address, 'interval'),
      // The VIPs that have an active backend.
      served: nftSet(address),
      // The address of each backend, twice, because a rule cannot compare two fields.
      self: nftSet(`${address} . ${address}`),
      strays: nftSet(`${backend} . ${backend}`, 'dynamic,timeout', 16_384),
      // `statistics.ts` reads these. Their key is a VIP and one of its backends.
      connected: nftSet(`${endpoint} . ${backend}`, 'dynamic,timeout', 16_384),
      failed: nftSet(`${endpoint} . ${backend}`, 'dynamic,timeout', 4096),
      refused: nftSet(`${endpoint} . ${backend}`, 'dynamic,timeout', 4096),
    }
  }),
  // Empty while no TCP connection starts and no packet is rejected. The daemon polls it.
  begun: nftSet('ct_dir', 'dynamic,timeout', 256),
  // Has both IP versions until a new table has its services.
  loading: nftSet('nf_proto'),
  ...SELECTION_SETS,
  ...HANDSHAKE_SETS,
  ...RETRY_SETS,
  ...CALLER_SETS,
  ...RETURN_SETS,
  ...REJECTION_SETS,
}

/** The sets whose elements `entries.ts` derives from the services. */
export const SERVICE_SETS: readonly string[] = ['vips', 'served', 'self', 'retry']
  .flatMap((name) => [`${name}4`, `${name}6`])
  .concat(Object.keys(SELECTION_SETS))

/**
 * Destination NAT precedes that of others, so that no port mapping shadows a VIP. So does source NAT,
 * which also counts connections, because the kernel skips the remaining chains once one has translated.
 */
export const NAT_HOOKS: Readonly<
  Record<'prerouting' | 'output' | 'postrouting' | 'input', NftText>
> = {
  prerouting: nft`type nat hook prerouting priority -110; policy accept;`,
  output: nft`type nat hook output priority -110; policy accept;`,
  postrouting: nft`type nat hook postrouting priority 99; policy accept;`,
  input: nft`type nat hook input priority 99; policy accept;`,
}

const NOTE_ACTIVITY = nft`update @begun { ct direction timeout 5s }`
const COUNT_CALLER = nft`timeout ${CALLER_IDLE_MS / 1000}s counter`

function vipAndClient({ ip, originalDestination }: NftFamily): NftText {
  return nft`${originalDestination} . ct original ${ip} saddr`
}

/** Applies a verdict to the packets that are addressed to a VIP or to a VIP range. */
function ifUntranslated(verdict: NftText): readonly NftText[] {
  return perFamily(
    ({ v, ip, destination }) => nft`
    ${destination} @vips${v} ${verdict}
    ${ip} daddr @ranges${v} ${verdict}`,
  )
}

/** Applies a verdict to the connections that were addressed to a VIP. */
function ifTranslated(verdict: NftText): readonly NftText[] {
  return perFamily(
    ({ v, originalDestination }) => nft`
    meta l4proto { tcp, udp } ${originalDestination} @vips${v} ${verdict}`,
  )
}

const TO_VIPS = nft`
  ${perFamily(({ v, destination }) => nft`${destination} @vips${v} jump translate`)}
  # The host answers pings, as it does with IPVS.
  ${perFamily(({ v, ip, icmp }) => nft`meta l4proto ${icmp} ${ip} daddr @served${v} redirect`)}`

const DESTINATION_NAT = nft`
  chain prerouting {
    ${NAT_HOOKS.prerouting}
    ${TO_VIPS}
  }

  chain output {
    ${NAT_HOOKS.output}
    ${TO_VIPS}
    meta l4proto != udp accept
    ${ifUntranslated(nft`goto closed-port`)}
  }

  chain translate {
    meta l4proto tcp ${NOTE_ACTIVITY}
    goto pick-backend
  }

  # A local sender sees a closed port. A reject rule would make sendto() fail with EPERM instead.
  chain closed-port {
    jump count-rejection
    meta l4proto udp dnat ip to 127.0.0.1:1
    meta l4proto udp dnat ip6 to [::1]:1
  }`

const SOURCE_NAT = nft`
  chain postrouting {
    ${NAT_HOOKS.postrouting}
    ct status & dnat == 0 accept
    ${ifTranslated(nft`goto to-backend`)}
  }

  # For connections from containers and other hosts to backends that run directly on this host.
  chain input {
    ${NAT_HOOKS.input}
    ct status & dnat == 0 accept
    ${ifTranslated(nft`goto count-connection`)}
  }

  chain to-backend {
    jump count-connection
    ${INGRESS_MARK} == ${formatMark(ENTRY_MARKS.routed)} goto keep-source
    ${INGRESS_MARK} == ${formatMark(ENTRY_MARKS.tunnelled)} oifname "${TUNNEL_LINK}" goto keep-source
    jump return-path
    # A container that is its own backend. With br_netfilter, the hairpin rule does not match it.
    ${perFamily(({ v, ip }) => nft`${ip} saddr . ${ip} daddr @self${v} oifname != "lo" masquerade`)}
  }

  # Translating an outside client's address to itself keeps every later chain from masquerading it.
  chain keep-source {
    ${perFamily(({ v, ip }) => nft`meta nfproto ipv${v} snat ${ip} to ${ip} saddr`)}
  }

  chain count-connection {
    ${countHandshake('syns')}
    # The repeated SYN of a refused connect is no new connection.
    jump load-sequence
    tcp sport . meta priority @syns-refused meta priority set 0 return
    meta priority set 0
    ${perFamily(
      (family) => nft`
    meta l4proto { tcp, udp } update @connected${family.v} { ${vipAndBackend(family)} timeout 1d counter }
    meta l4proto { tcp, udp } update @callers${family.v} { ${vipAndClient(family)} ${COUNT_CALLER} }`,
    )}
  }`

const FILTERS = nft`
  # These follow IPVS (99 on input), which may still carry the connections of dcos-net.
  ${Object.entries({ input: 110, forward: 10, output: 10 }).map(
    ([hook, priority]) => nft`
  chain reject-${hook} {
    type filter hook ${hook} priority ${priority}; policy accept;
    ct status & (assured | dying) == assured accept
    th dport ${VXLAN_PORT} ct state untracked accept
    ct status & (seen-reply | dying) == seen-reply goto replied
    ct state new,untracked goto reject-untranslated
    # Conntrack deletes a connection whose SYN is answered with a reset.
    ct status dying tcp flags rst goto refused
    ct state invalid goto invalid-packet
    ct state related goto retry-icmp
  }`,
  )}

  chain replied {
    # The answer of a local backend to a local client passes two hooks.
    ct status dnat tcp flags & (syn | ack) == syn | ack iif != 1 goto count-answer
  }

  chain count-answer {
    ${countHandshake('answers')}
  }

  chain reject-untranslated {
    ${ifUntranslated(nft`goto no-backend`)}
  }

  chain no-backend {
    tcp flags & (syn | ack) == syn jump retry
    jump count-rejection
    ${perFamily(
      ({ v, ip, destination }) => nft`
    update @callers-rejected${v} { ${destination} . ${ip} saddr ${COUNT_CALLER} }`,
    )}
    meta l4proto tcp reject with tcp reset
    reject
  }

  chain count-rejection {
    # A new table lets its clients retransmit until it has the services.
    meta nfproto @loading drop
    ${NOTE_ACTIVITY}
    ${perFamily(({ v, destination }) => countRejection(v, destination))}
  }

  chain refused {
    ct status & dnat == 0 accept
    ${ifTranslated(nft`goto refused-by-backend`)}
  }

  chain refused-by-backend {
    jump count-answer
    ${perFamily(
      (family) => nft`
    meta l4proto tcp update @refused${family.v} { ${vipAndBackend(family)} timeout 1s }`,
    )}
    # Only the reset to a SYN has an acknowledgement number (RFC 9293, section 3.5.2).
    tcp flags ack jump retry
    ${perFamily(
      (family) => nft`
    meta l4proto tcp update @failed${family.v} { ${vipAndBackend(family)} timeout 1d counter }
    meta l4proto tcp update @callers-failed${family.v} { ${vipAndClient(family)} ${COUNT_CALLER} }`,
    )}
  }

  # NAT skips a segment outside the TCP window, so it would provoke a reset of a healthy connection.
  chain invalid-packet {
    ${ifUntranslated(nft`drop`)}
    # A backend's segment may belong to a direct connection of which conntrack sees only one direction.
    # It therefore passes, and only a reset in response is dropped.
    ${perFamily(
      ({ v, ip }) => nft`
    tcp flags rst ${ip} daddr . tcp dport . ${ip} saddr . tcp sport @strays${v} drop
    tcp flags & rst == 0 ${ip} saddr . ${ip} saddr @self${v} update @strays${v} { ${ip} saddr . tcp sport . ${ip} daddr . tcp dport timeout 3s }`,
    )}
  }`

export const BALANCER_TABLE: NftTableSpec = {
  name: NFT_TABLE_NAME,
  sets: SETS,
  unmanagedSets: SERVICE_SETS,
  chains: nft`${[DESTINATION_NAT, SOURCE_NAT, RETURN_PATH_CHAIN, FILTERS, RETRY_CHAINS, SELECTION_CHAINS]}`,
}

/** @throws Error if the table has no such set */
export function getSetSpec(set: string): NftSetSpec {
  const spec = SETS[set]
  if (spec === undefined) throw new Error(`the table has no set ${set}`)
  return spec
}
