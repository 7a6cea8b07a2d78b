/**
 * Sends network probes from any network namespace. Each probe runs on a thread of its own inside
 * that namespace, so the kernel treats it like the traffic of a process there.
 *
 * **Source:** `native/kernel/src/probe.rs`
 */
import type { Ip } from '../model/ip.ts'
import { loadAddon } from './native.ts'
import { readKernel } from './operation.ts'

/**
 * `route` only selects a source address. `tcp` opens a connection and sends no data. `udp` sends one
 * datagram and waits for one. `ping` sends an ICMP echo request that may not be fragmented.
 */
export type Probe = { readonly address: Ip; readonly port: number; readonly timeoutMs: number } & (
  | { readonly kind: 'route' }
  | {
      readonly kind: 'tcp'
      /** If the server ends the connection within this time without sending data, the result is `ECONNRESET`. */
      readonly holdMs?: number
    }
  | { readonly kind: 'udp'; readonly payload: readonly number[] }
  | { readonly kind: 'ping'; readonly packetBytes: number }
)

export interface ProbeResult {
  /** The name of the errno, which is `ETIMEDOUT` if nothing answered. Absent on success. */
  readonly error?: string
  readonly durationUs: number
  /** The source address that a `route` probe selected. */
  readonly source?: Ip
  /** The size of the IP packets in which a `tcp` probe's connection would send bulk data, or the MTU of a `route`. */
  readonly packetBytes?: number
  /** The answer to a `udp` probe. */
  readonly reply: readonly number[]
}

/**
 * Sends a probe. A probe that fails resolves with an `error`.
 *
 * @param namespacePath e.g. `/proc/42/ns/net`; undefined is the namespace of this process
 * @throws NavstarError `KERNEL_READ_FAILED` if the namespace cannot be entered
 */
export function sendProbe(namespacePath: string | undefined, probe: Probe): Promise<ProbeResult> {
  return readKernel('the result of a probe', async () => {
    const namespace = await loadAddon().NetworkNamespace.open(namespacePath)
    try {
      return JSON.parse(await namespace.probe(JSON.stringify(probe))) as ProbeResult
    } finally {
      namespace.close()
    }
  })
}
