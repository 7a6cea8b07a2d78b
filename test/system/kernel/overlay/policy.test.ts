/** Tests isolation, port mappings and drift repair of the overlay's policy in the real kernel. */
import { basename } from 'node:path'
import { afterEach, describe, expect, onTestFinished, test } from 'vitest'
import { execCommand } from '../../../../src/base/exec.ts'
import { openNamespace } from '../../../../src/kernel/namespace.ts'
import { NftablesDataplane } from '../../../../src/l4lb/dataplane/nftables/nftables.ts'
import { ipIn } from '../../../../testbed/network/ip-command.ts'
import { ip, RANGES, reconcileDataplane } from '../../conformance/open-dataplane.ts'
import { WAIT_TIMEOUT_MS } from '../../conformance/patience.ts'
import { service, tcp, udp } from '../../conformance/rig.ts'
import type { Destination } from '../../conformance/traffic.ts'
import { type PolicyFixture, usePolicyFixture } from './fixture.ts'
import { addressOf, NETWORKS, PORT, type Site } from './network.ts'
import { mapping } from './tables.ts'

describe('policy of overlay networks', () => {
  const fixture = usePolicyFixture()
  afterEach(() =>
    fixture().change((tables) => {
      for (const network of NETWORKS) {
        tables.setNetwork(network, {})
        tables.mapPorts(network, [])
      }
    }),
  )

  test('isolating a network ends its open TCP and UDP connections and no others', async () => {
    const client = fixture().at('open-h1')
    const flows = [
      ['red4', tcp(addressOf('red-h2', 4), PORT)],
      ['red6', tcp(addressOf('red-h1', 6), PORT)],
      ['redu', udp(addressOf('red-h2', 4), PORT)],
      ['blue', tcp(addressOf('blue-h2', 4), PORT)],
    ] as const
    for (const [flow, destination] of flows) {
      await client.call({ call: 'open', flow, ...destination })
      await client.say(flow)
    }
    await fixture().change((tables) => tables.setNetwork('red', { isIsolated: true }))
    await expect(client.say('red4')).rejects.toThrow('ECONNRESET')
    await expect(client.say('red6')).rejects.toThrow('ECONNRESET')
    await expect(client.say('redu')).rejects.toThrow('EHOSTUNREACH')
    expect((await client.say('blue')).server).toBe('blue-h2')
  })

  test('changes no rule for isolation or port mappings', async () => {
    const inside = `--net=${fixture().places.namespace('h1')}`
    const listRules = () =>
      execCommand('nsenter', [inside, 'nft', '-ast', 'list table inet navstar-overlay'])
    const use = (isUsed: boolean) =>
      fixture().change((tables) => {
        tables.setNetwork('red', isUsed ? { isIsolated: true } : {})
        tables.mapPorts('open', isUsed ? mapping('tcp', 7005) : [])
      })
    await use(true)
    const rules = await listRules()
    expect(rules).toContain('chain ports-prerouting')
    await use(false)
    expect(await listRules()).toBe(rules)
  })

  test('a port mapping into an isolated network serves hosts and external clients, but not other networks', async () => {
    await fixture().change((tables) => {
      tables.setNetwork('red', { isIsolated: true })
      if (tables.host === 'h2') tables.mapPorts('red', mapping('tcp', 7001))
    })
    const outcomes = async (address: string, ...sites: readonly Site[]) =>
      Promise.all(sites.map(async (site) => serverOf(fixture(), site, tcp(address, 7001))))
    const all = ['out', 'h1', 'h2', 'red-h1', 'red-h2', 'open-h1', 'open-h2'] as const
    const [passes, refused] = ['red-h2', 'ECONNREFUSED']
    expect(await outcomes(addressOf('h2', 4), ...all)).toEqual([
      ...[passes, passes, passes, passes, passes],
      ...[refused, refused],
    ])
  })

  test('a VIP does not bypass isolation, and port mappings skip its address', async () => {
    const dataplane = new NftablesDataplane(await openNamespace(fixture().places.namespace('h1')), {
      ranges: RANGES,
      nodeIp: () => ip(addressOf('h1', 4)),
    })
    onTestFinished(() => dataplane.close())
    await ipIn(basename(fixture().places.namespace('h1')), ['address add 11.0.0.1/32 dev lo'])
    await fixture().change((tables) => {
      tables.setNetwork('red', { isIsolated: true })
      if (tables.host === 'h1') tables.mapPorts('open', mapping('tcp', 7002))
    })
    const backend = [addressOf('red-h2', 4), PORT] as const
    await reconcileDataplane(dataplane, [service('tcp', ['11.0.0.1', 7002], [backend])])
    const vip = tcp('11.0.0.1', 7002)
    expect(await serverOf(fixture(), 'red-h1', vip)).toBe('red-h2')
    expect(await serverOf(fixture(), 'open-h1', vip)).toBe('ECONNREFUSED')
    expect(await serverOf(fixture(), 'h1', tcp(addressOf('h1', 4), 7002))).toBe('open-h1')
    await reconcileDataplane(dataplane, [])
    expect(await serverOf(fixture(), 'red-h1', vip)).toBe('ECONNREFUSED')
  })

  test('existing UDP flows follow a port mapping that is added or removed', async () => {
    const client = fixture().at('out')
    const map = (...numbers: readonly number[]) =>
      fixture().change((tables) => {
        const mappings = numbers.flatMap((number) => mapping('udp', number))
        if (tables.host === 'h1') tables.mapPorts('open', mappings)
      })
    for (const port of [7003, 7004]) {
      const destination = udp(addressOf('h1', 4), port, false)
      await client.call({ call: 'open', flow: `udp${port}`, ...destination, timeoutMs: 300 })
      await expect(client.say(`udp${port}`)).rejects.toThrow('ETIMEDOUT')
    }
    await map(7003, 7004)
    expect((await client.say('udp7003')).server).toBe('open-h1')
    expect((await client.say('udp7004')).server).toBe('open-h1')
    await map(7004)
    await expect(client.say('udp7003')).rejects.toThrow('ETIMEDOUT')
    expect((await client.say('udp7004')).server).toBe('open-h1')
  })

  test('repairs external changes to its table and leaves other tables alone', async () => {
    const { policy } = fixture().host('h1')
    await fixture().change((tables) => tables.setNetwork('red', { isIsolated: true }))
    const nft = (text: string) =>
      execCommand('nsenter', [
        `--net=${fixture().places.namespace('h1')}`,
        'nft',
        ...text.split(' '),
      ])
    await nft('add table inet theirs')
    await nft('add chain inet theirs forward')
    const theirs = await nft('list table inet theirs')
    // `nft` lists chains in the order of their creation, which has no effect on packets.
    const listOurs = async () =>
      (await nft('list table inet navstar-overlay'))
        // The counters of rejected packets belong to the traffic, not to the desired state.
        .replaceAll(/\s*elements = \{[^}]* counter [^}]*\}/g, '')
        .replace(/set fingerprint \{[^}]*\}/, '')
        .replace(/\}\s*$/, '')
        .split('\n\n')
        .map((block) => block.trim())
        .sort()
    const wanted = await listOurs()
    const edits = [
      'flush chain inet navstar-overlay forward',
      'flush set inet navstar-overlay isolated4',
      'delete table inet navstar-overlay',
      'flush ruleset',
    ]
    const { drifts } = policy.status()
    for (const [count, edit] of edits.entries()) {
      await nft(edit)
      const held = () => listOurs().catch(() => 'no table')
      await expect.poll(held, { interval: 1, timeout: WAIT_TIMEOUT_MS }).toEqual(wanted)
      if (count < 3) expect(await nft('list table inet theirs')).toBe(theirs)
    }
    // A change that is read together with other host changes is repaired but not counted.
    expect(policy.status().drifts).toBeGreaterThan(drifts)
  })

  test('restores sysctls that were changed externally', async () => {
    const setting = (text: string) => {
      const inside = `--net=${fixture().places.namespace('h1')}`
      return execCommand('nsenter', [inside, 'sh', '-c', `cd /proc/sys/net && ${text}`])
    }
    await setting('echo 0 > ipv4/ip_forward; echo 0 > ipv4/conf/m-open/route_localnet')
    await expect
      .poll(() => setting('cat ipv4/ip_forward ipv4/conf/m-open/route_localnet'), {
        timeout: WAIT_TIMEOUT_MS,
      })
      .toBe('1\n1\n')
  })

  test('a restart changes nothing', async () => {
    await fixture().change((tables) => tables.setNetwork('red', { isIsolated: true }))
    const namespace = await openNamespace(fixture().places.namespace('h1'))
    onTestFinished(() => namespace.close())
    const generation = await namespace.nftables.generation()
    await fixture().startPolicy('h1')
    expect(await namespace.nftables.generation()).toBe(generation)
  })
})

/** Returns the name of the responding server, or the error code. */
async function serverOf(
  fixture: PolicyFixture,
  from: Site,
  destination: Destination,
): Promise<string | undefined> {
  const { exchange, error } = await fixture.at(from).visit(destination)
  return exchange?.server ?? error
}
