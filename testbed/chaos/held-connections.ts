/** Long-lived connections to one host, through VIPs and directly. The direct ones are the control. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { ClusterHost } from '../host/cluster-host.ts'
import { spawnOnHost, testbedCommand } from '../host/host-process.ts'
import { monotonicMs } from '../load/monotonic.ts'
import type { ChaosWorkload } from './workload.ts'

/** TCP doubles its pause between retransmissions, so a connection recovers long after its path. */
const RECOVERY_MS = 45_000

interface Ends {
  readonly workload: ChaosWorkload
  readonly client: ClusterHost
  readonly server: ClusterHost
}

/** @throws Error if a connection does not survive `fault` */
export async function expectSurvival<T>(ends: Ends, fault: () => Promise<T>): Promise<T> {
  const held = await hold(ends, 'busy')
  try {
    const result = await fault()
    held.signal('SIGUSR2')
    await waitUntil('recover', () => held.list(/^(works|closed) .*/gm).length >= held.count)
    const broken = new Set(held.list(/^closed .*/gm))
    if (broken.size > 0) throw new Error(`open connections broke: ${[...broken].join(', ')}`)
    return result
  } finally {
    held.signal('SIGKILL')
  }
}

/** @throws Error if a client keeps waiting for the crashed server's replica of `shop`, or loses another */
export async function expectRelease(ends: Ends, crash: () => Promise<void>): Promise<void> {
  const held = await hold(ends, 'idle')
  const count = (event: string) =>
    held.list(new RegExp(`^${event} .* shop@${ends.server.name}$`, 'gm')).length
  try {
    await crash()
    await waitUntil('end', () => count('closed') === count('open'))
    const closed = held.list(/^closed .*/gm)
    if (closed.length > count('closed')) throw new Error(`too many connections ended: ${closed}`)
  } finally {
    held.signal('SIGKILL')
  }
}

async function hold({ workload, client, server }: Ends, mode: 'busy' | 'idle') {
  const { targets, namespaces } = workload.describePaths(client, server)
  const command = testbedCommand('chaos/holder-main.ts', mode, ...targets)
  const children = namespaces.map((namespace) =>
    spawnOnHost(client.sandbox, command, { namespace }),
  )
  let output = ''
  for (const { stdout } of children) stdout?.on('data', (chunk) => (output += chunk))
  const held = {
    count: targets.length * children.length,
    list: (pattern: RegExp) => output.match(pattern) ?? [],
    signal: (signal: NodeJS.Signals) => children.map((child) => child.kill(signal)),
  }
  await waitUntil('open', () => held.list(/^open /gm).length === held.count)
  return held
}

async function waitUntil(verb: string, isDone: () => boolean): Promise<void> {
  for (const endMs = monotonicMs() + RECOVERY_MS; !isDone(); await sleep(100))
    if (monotonicMs() > endMs) throw new Error(`held connections did not ${verb} in time`)
}
