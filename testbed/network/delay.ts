/** Puts `delay.py` between a host and the switch. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { execCommand } from '../../src/base/exec.ts'
import type { Sandbox } from '../sandbox/layout.ts'

/** Adds `roundTripMs` to the link of a host while `work` runs. Frames in flight at the end are lost. */
export async function withDelay(
  { fabric }: Sandbox,
  host: string,
  roundTripMs: number,
  work: () => Promise<void>,
): Promise<void> {
  const script = [
    join(import.meta.dirname, 'delay.py'),
    'delay-in',
    'delay-out',
    `${roundTripMs / 2}`,
  ]
  const relay = spawn('ip', ['netns', 'exec', fabric, 'python3', ...script], {
    stdio: ['ignore', 'pipe', 'ignore'],
  })
  const ip = (commands: string) => execCommand('ip', ['-n', fabric, '-batch', '-'], commands)
  try {
    await once(relay.stdout, 'data')
    await ip(`link add delay up type bridge mcast_snooping 0
      link set delay-in master delay up
      link set delay-out address fe:ff:ff:ff:ff:ff master br0 up
      link set ${host} master delay`)
    await work()
    await ip(`link set ${host} master br0
      link set delay-out nomaster
      link delete delay`)
  } finally {
    relay.kill()
  }
}
