import type { Endpoint } from '../model/endpoint.ts'
import { Engine } from './engine/engine.ts'
import { ENGINE_DEFAULTS } from './engine/settings.ts'
import type { GossipNodeParts } from './gossip-node.ts'
import type { Papers } from './papers.ts'
import { SEAL_BYTES } from './transport/seal.ts'

/** The engine of a node in this life. @param endpoint where others reach it */
export function openEngine(
  { options, clock, random }: GossipNodeParts,
  { state, notary }: Papers,
  endpoint: Endpoint,
): Engine {
  const { incarnation, version } = state.counters.first(clock.wallMs())
  const { probeIntervalMs, restProbeIntervalMs } = options
  const stretch = probeIntervalMs / ENGINE_DEFAULTS.probeIntervalMs
  return new Engine({
    notary,
    endpoint,
    incarnation,
    firstVersion: version,
    seed: Math.floor(random.next() * 2 ** 32),
    settings: {
      ...ENGINE_DEFAULTS,
      probeIntervalMs,
      restProbeIntervalMs,
      randomProbeIntervalMs: ENGINE_DEFAULTS.randomProbeIntervalMs * stretch,
      datagramBytes: options.datagramBytes - SEAL_BYTES,
    },
  })
}
