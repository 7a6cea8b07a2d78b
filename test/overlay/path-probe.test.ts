import { expect, onTestFinished, test } from 'vitest'
import { withHealth } from '../../src/base/health.ts'
import { silentLog } from '../../src/base/log.ts'
import { systemRandom } from '../../src/base/random.ts'
import { Scope } from '../../src/base/scope.ts'
import { PathProbe } from '../../src/overlay/vxlan/path-probe.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { peerOf } from './cluster.ts'

test.for([
  { hasChanged: true, delayMs: 3000 },
  { hasChanged: false, delayMs: 30_000 },
])(
  'finds a blocked tunnel after $delayMs ms; firewall changed: $hasChanged',
  async ({ hasChanged, delayMs }) => {
    const clock = new VirtualClock()
    const peer = peerOf(2)
    const scope = new Scope(() => undefined)
    onTestFinished(() => scope.close())
    const ctx = withHealth({ clock, random: systemRandom, log: silentLog, scope })
    let isOpen = true
    const probe = new PathProbe(ctx, {
      peers: () => [peer],
      isAnswering: async (address) => isOpen || address === peer.nodeIp,
      checksumOffload: async () => false,
    })
    probe.start(ctx)
    await clock.advance(0)

    isOpen = false
    if (hasChanged) probe.onFirewallChange()
    await clock.advance(delayMs - 1)
    expect(probe.unreachable).toEqual(new Set())
    await clock.advance(1)
    expect(probe.unreachable).toEqual(new Set([peer.node]))
  },
)

test('finds a bad NIC that another fault hid at first, and tries less and less often', async () => {
  const peer = peerOf(2)
  const tunnel = { isOpen: false, isOffloaded: true, attempts: 0 }
  const probe = new PathProbe(
    { clock: new VirtualClock(), random: systemRandom, log: silentLog },
    {
      peers: () => [peer],
      isAnswering: async (address) =>
        address === peer.nodeIp || (tunnel.isOpen && !tunnel.isOffloaded),
      checksumOffload: async (_link, change) => {
        if (change === false) tunnel.attempts++
        tunnel.isOffloaded = change ?? tunnel.isOffloaded
        return tunnel.isOffloaded
      },
    },
  )
  for (let count = 0; count < 15; count++) await probe.probeOnce()
  expect(tunnel).toMatchObject({ isOffloaded: true, attempts: 4 })

  tunnel.isOpen = true
  await probe.probeOnce()
  await probe.probeOnce()
  expect([tunnel.isOffloaded, probe.unreachable.size]).toEqual([false, 0])
})
