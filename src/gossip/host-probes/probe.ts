/**
 * Sends the probes that show whether a host and its backends work while its daemon does not
 * respond. A running kernel answers a TCP SYN with a handshake or a reset, without any help from
 * the daemon.
 */
import { systemClock } from '../../base/clock.ts'
import { probeTcpPort, UNUSED_TCP_PORT } from '../../base/net.ts'
import type { BackendRecord } from '../../model/backend.ts'
import type { Endpoint, TransportEndpoint } from '../../model/endpoint.ts'

type ProbedBackend = TransportEndpoint & Pick<BackendRecord, 'local'>

/**
 * The outcome of probing a backend. `unknown` means that this node could not send the probe, for
 * example because it has no IPv6 route or no free socket.
 */
export type BackendProbeResult = 'accepted' | 'refused' | 'unanswered' | 'unknown'

/** The network operations of the host prober. Tests replace them. */
export interface ProbeTransport {
  /**
   * Tests whether a host is up by sending TCP SYNs to it. Returns true on any answer, and undefined
   * if no probe could be sent.
   *
   * @param gossip the address and port of the navstar daemon on that host
   * @param backends the host's backends. They are probed too if the host is slow to answer, because
   * its firewall may allow only their ports.
   */
  probeHost(
    gossip: Endpoint,
    backends: readonly ProbedBackend[],
    timeoutMs: number,
  ): Promise<boolean | undefined>
  /**
   * Opens a connection to a TCP backend. For a UDP backend, it only checks that the kernel at the
   * backend's address answers a TCP SYN. A datagram would reach the application and could harm it.
   */
  probeBackend(backend: ProbedBackend, timeoutMs: number): Promise<BackendProbeResult>
}

/**
 * If a probed host answers neither on its gossip port nor on an unused TCP port, up to this many of
 * its backends are probed too. An answer from any of them shows that the host is up.
 */
const FALLBACK_BACKENDS = 4
/**
 * If a probed host has not answered after this fraction of the timeout, the ports of its backends
 * are probed as well.
 */
const FALLBACK_DELAY_FRACTION = 0.2

/** The implementation of host and backend probes that uses real TCP sockets. */
export const tcpProbes: ProbeTransport = {
  async probeHost(gossip, backends, timeoutMs) {
    const ports = [gossip, { address: gossip.address, port: UNUSED_TCP_PORT }]
    const ofHost = isAnyAnswered(ports, timeoutMs)
    const delayMs = timeoutMs * FALLBACK_DELAY_FRACTION
    const delay = Promise.withResolvers<undefined>()
    const cancel = systemClock.after(delayMs, () => delay.resolve(undefined))
    const isPrompt = await Promise.race([ofHost, delay.promise])
    cancel()
    if (isPrompt) return true
    const step = Math.ceil(backends.length / FALLBACK_BACKENDS)
    const sample = backends.filter((_, index) => index % step === 0).map(toTcpTarget)
    const answers = await Promise.all([ofHost, isAnyAnswered(sample, timeoutMs - delayMs)])
    return answers.includes(true) || answers[0]
  },

  async probeBackend(backend, timeoutMs) {
    const result = classify(await probeTcpPort(toTcpTarget(backend), timeoutMs))
    return backend.protocol === 'udp' && result === 'refused' ? 'accepted' : result
  },
}

function toTcpTarget({ protocol, address, port, local }: ProbedBackend) {
  return { address: local?.address ?? address, port: protocol === 'tcp' ? port : UNUSED_TCP_PORT }
}

/**
 * Opens a TCP connection to each target in parallel. Resolves to true as soon as one target accepts
 * or resets its connection. If no target answers, resolves to false, or to undefined if a
 * connection attempt could not be sent.
 */
async function isAnyAnswered(
  targets: readonly { readonly address: string; readonly port: number }[],
  timeoutMs: number,
): Promise<boolean | undefined> {
  const answered = Promise.withResolvers<true>()
  const results = targets.map(async (target) => {
    const result = classify(await probeTcpPort(target, timeoutMs))
    if (result === 'accepted' || result === 'refused') answered.resolve(true)
    return result
  })
  const all = await Promise.race([answered.promise, Promise.all(results)])
  return all === true || (all.includes('unknown') ? undefined : false)
}

function classify(outcome: string): BackendProbeResult {
  if (outcome === 'connected' || outcome === 'ECONNRESET') return 'accepted'
  if (outcome === 'ECONNREFUSED') return 'refused'
  const isSilent = ['timeout', 'ETIMEDOUT', 'EHOSTUNREACH', 'EHOSTDOWN'].includes(outcome)
  return isSilent ? 'unanswered' : 'unknown'
}
