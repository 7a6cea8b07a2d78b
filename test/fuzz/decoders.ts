import type { FuzzedDecoder } from './decoder.ts'
import { DNS_DECODERS } from './dns-decoders.ts'
import { GOSSIP_DECODERS } from './gossip-decoders.ts'
import { L4LB_DECODERS } from './l4lb-decoders.ts'
import { MESOS_DECODERS } from './mesos-decoders.ts'

/** Every decoder for bytes that come from other nodes. Register new decoders here. */
export const DECODERS: readonly FuzzedDecoder[] = [
  ...DNS_DECODERS,
  ...GOSSIP_DECODERS,
  ...L4LB_DECODERS,
  ...MESOS_DECODERS,
]
