import { beforeEach, describe, expect, it } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import type { Service } from '../../../src/model/vip.ts'
import { requireFeature } from '../../feature.ts'
import { ADDRESSES } from './network.ts'
import { type DataplaneFixture, service, tcp, udp } from './rig.ts'
import { SwitchingFixture, sweepAt } from './switching.ts'
import type { Tally } from './traffic.ts'
import { useDataplaneFixture } from './use-rig.ts'

const SWITCHES = 6
const CLIENTS = ['host', 'c2'] as const
const BACKENDS = ['c1', 'c3', 'remote'] as const

/** The number of flows that each client opens through each dataplane. */
const GROUPS = {
  tcp: { to: tcp('11.5.1.1', 80), count: 40 },
  tcp6: { to: tcp('fd01:c::511', 80), count: 20 },
  udp: { to: udp('11.5.1.1', 80), count: 10 },
} as const

/**
 * IPVS keeps the client's port, so a connection stalls if another dataplane has one from the same port to
 * the same backend (ADR 10). Each client therefore takes new source ports for each dataplane.
 */
const PORTS_PER_RANGE = 200
let nextPort = 40_000

describe.each(['ebpf', 'nftables'] as const)('the ipvs dataplane alternating with %s', (other) => {
  const fixture = useDataplaneFixture({ kind: 'ipvs' }, async (opened) => {
    for (const site of BACKENDS) await opened.serve(site, 8080)
  })
  beforeEach(async (ctx) => {
    for (const feature of ['nftables', other] as const) await requireFeature(ctx, feature)
  })

  const title = `breaks no open connection over ${SWITCHES} switches`
  it(title, { timeout: 120_000 }, async () => {
    const switched = new SwitchingFixture(fixture())
    await switched.serve(...services())
    const kinds = ['ipvs', other] as const
    for (const kind of kinds) {
      if (kind !== switched.dataplane.kind) await switched.switchTo(kind)
      await openFlows(fixture(), kind)
    }
    const before = await talk(fixture(), kinds)
    for (const [group, { errors }] of Object.entries(before)) expect(errors, group).toEqual({})
    for (let count = 1; count <= SWITCHES; count++) {
      await switched.switchTo(count % 2 === 0 ? other : 'ipvs')
      const after = await talk(fixture(), kinds)
      expect(after, `after switch ${count} to ${switched.dataplane.kind}`).toEqual(before)
    }
    // Open connections still depend on it.
    expect(await sweepAt('ipvs', fixture().sandbox.paths)).toBe(false)
    expect(await talk(fixture(), kinds)).toEqual(before)
  })
})

function services(): Service[] {
  const on = (family: 4 | 6) =>
    BACKENDS.map((site): [string, number] => [ADDRESSES[site][family], 8080])
  return [
    service('tcp', ['11.5.1.1', 80], on(4)),
    service('udp', ['11.5.1.1', 80], on(4)),
    service('tcp', ['fd01:c::511', 80], on(6)),
  ]
}

async function openFlows(fixture: DataplaneFixture, kind: string): Promise<void> {
  for (const client of CLIENTS) {
    const range = `net.ipv4.ip_local_port_range=${nextPort} ${nextPort + PORTS_PER_RANGE - 1}`
    await execCommand('ip', ['netns', 'exec', fixture.sandbox.namespace(client), 'sysctl', range])
    nextPort += PORTS_PER_RANGE
    for (const [group, { to, count }] of Object.entries(GROUPS)) {
      await fixture.at(client).openMany(`${kind} ${group}`, count, to)
    }
  }
}

/** Runs an exchange on each open flow. @returns the responses per server, by client and group */
async function talk(
  fixture: DataplaneFixture,
  kinds: readonly string[],
): Promise<Record<string, Tally>> {
  const tallies: Record<string, Tally> = {}
  for (const client of CLIENTS) {
    for (const group of kinds.flatMap((kind) => Object.keys(GROUPS).map((at) => `${kind} ${at}`))) {
      tallies[`${client} ${group}`] = await fixture.at(client).sayAll(group)
    }
  }
  return tallies
}
