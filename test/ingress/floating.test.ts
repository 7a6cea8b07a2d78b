/** Runs the engines of several candidates on a simulated link, on which a kernel answers by the next tick. */
import { describe, expect, test } from 'vitest'
import { type Action, FloatingEngine, TICK_MS } from '../../src/ingress/floating/engine.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Mac } from '../../src/model/mac.ts'

const ADDRESSES = ['10.0.0.50', '10.0.0.51', '10.0.0.52'] as Ip[]
const [ADDRESS] = ADDRESSES as [Ip]

class Host {
  readonly engine = new FloatingEngine()
  readonly held = new Set<Ip>()
  readonly mac: Mac
  inbox: { address: Ip; sender: Mac }[] = []
  /** Hosts reach each other if their segments are equal. */
  segment = 0
  hasDaemon = true
  isDrained = false
  isMember = true
  dropsProbes = false
  /** A firewall drops its IP packets, but not ARP. */
  isFirewalled = false
  hasGateway = true
  hearsGateway = false
  packets = 0

  answers(address: Ip): boolean {
    return this.held.has(address) && !this.dropsProbes
  }

  constructor(number: number) {
    this.mac = `02:00:00:00:00:0${number}` as Mac
  }
}

function createLink(count: number, addresses = [ADDRESS]) {
  const hosts = Array.from({ length: count }, (_, at) => new Host(at))
  const send = (from: Host, to: Host, address: Ip) => to.inbox.push({ address, sender: from.mac })
  /** The sender of the last broadcast announcement, to which a router would send. */
  const router: { next?: Host } = {}
  const perform = (host: Host, action: Action) => {
    const { kind, address } = action
    if (kind === 'release') return void host.held.delete(address)
    if (kind === 'take') host.held.add(address)
    if (action.kind === 'announce' && action.to === undefined) router.next = host
    host.packets++
    if (kind === 'probe-gateway') host.hearsGateway = host.hasGateway
    else deliver(host, action)
  }
  const deliver = (host: Host, { kind, address }: Action) => {
    for (const each of hosts.filter((other) => other !== host && other.segment === host.segment)) {
      if (kind !== 'probe') send(host, each, address)
      else if (each.answers(address)) {
        each.packets++
        send(each, host, address)
      }
    }
  }
  const tick = (host: Host) => {
    const others = hosts.filter((each) => each !== host)
    const reaches = (each: Host) =>
      each.segment === host.segment && !each.isFirewalled && !host.isFirewalled
    const candidates = others
      .filter(({ isMember }) => isMember)
      .map((each) => ({
        macs: [each.mac],
        isEligible: each.hasDaemon && !each.isDrained,
        isEarlier: each.mac < host.mac,
        isHolder: each.hasDaemon && each.held.size > 0,
        hasReleased: each.hasDaemon && each.held.size === 0,
        isDead: !reaches(each),
      }))
    const received = host.inbox.splice(0)
    const observations = addresses.map((address) => ({
      address,
      mac: host.mac,
      isHeld: host.held.has(address),
      senders: received.filter((each) => each.address === address).map(({ sender }) => sender),
      candidates,
      hearsGateway: host.hearsGateway,
    }))
    host.hearsGateway = false
    const status = {
      // An address is served only while it is not foreign.
      isReady: () => observations.some((each) => host.engine.stateOf(each) !== 'foreign'),
      isDrained: () => host.isDrained,
      countPeers: () => ({ all: others.length, reachable: others.filter(reaches).length }),
    }
    for (const action of host.engine.tick(observations, status)) perform(host, action)
  }
  const run = (durationMs: number, check = () => {}) => {
    for (let ms = 0; ms < durationMs; ms += TICK_MS) {
      for (const host of hosts.filter(({ hasDaemon }) => hasDaemon)) tick(host)
      check()
    }
  }
  const holders = (address = ADDRESS) =>
    hosts.flatMap(({ held }, at) => (held.has(address) ? at : []))
  return { hosts: hosts as [Host, Host, Host], run, holders, router }
}

describe('a floating address', () => {
  test('gets exactly one holder when all candidates start together', () => {
    const { run, holders } = createLink(3)
    run(20_000, () => expect(holders().length).toBeLessThan(2))
    expect(holders()).toEqual([0])
  })

  test.for([0, 100, 200, 300, 400, 500])(
    'moves with its siblings within 3 s of a power loss at +%i ms',
    (offsetMs) => {
      const { hosts, run, holders } = createLink(3, ADDRESSES)
      run(5000 + offsetMs)
      Object.assign(hosts[0], { hasDaemon: false, held: new Set() })
      run(3000)
      expect(ADDRESSES.map(holders)).toEqual([[1], [1], [1]])
    },
  )

  test('stays with a holder whose firewall drops NDP during a reload, and moves after a power loss', () => {
    const address = 'fd00::50' as Ip
    const { hosts, run, holders } = createLink(3, [address])
    run(5000)
    hosts[0].dropsProbes = true
    run(3000, () => expect(holders(address)).toEqual([0]))
    Object.assign(hosts[0], { hasDaemon: false, held: new Set() })
    run(3000)
    expect(holders(address)).toEqual([1])
  })

  test.for([
    ['the standby loses its link', 2, 1, { segment: 1, hasGateway: false }, 60_000],
    ['the standby reaches only the gateway', 3, 1, { segment: 1 }, 20_000],
    ['the holder pauses', 3, 0, { segment: 1, hasDaemon: false }, 2000],
    ['two hosts lose each other', 2, 0, { isFirewalled: true }, 60_000],
  ] as const)('stays while %s', ([, count, index, fault, durationMs]) => {
    const { hosts, run, holders } = createLink(count, ADDRESSES)
    const check = () => expect(ADDRESSES.map(holders)).toEqual([[0], [0], [0]])
    run(5000)
    Object.assign(hosts[index], fault)
    run(durationMs, check)
    Object.assign(hosts[index], { segment: 0, hasGateway: true, hasDaemon: true })
    run(5000, check)
  })

  test('leaves a holder that reaches no peer, and is never without one', () => {
    const { hosts, run, holders } = createLink(3)
    run(5000)
    hosts[0].isFirewalled = true
    run(3000, () => expect(holders()).not.toEqual([]))
    run(60_000, () => expect(holders()).toEqual([1]))
  })

  test('stays with a holder whose daemon has stopped', () => {
    const { hosts, run, holders } = createLink(3)
    run(5000)
    hosts[0].hasDaemon = false
    run(60_000, () => expect(holders()).toEqual([0]))
  })

  test.for([true, false])(
    'has one holder after a partition heals (old holder has a daemon: %s)',
    (hasDaemon) => {
      for (const old of [0, 1] as const) {
        const { hosts, run, holders } = createLink(2)
        hosts[old].held.add(ADDRESS)
        run(5000)
        Object.assign(hosts[old], { segment: 1, hasDaemon })
        run(5000)
        expect(holders()).toEqual([0, 1])
        hosts[old].segment = 0
        run(3000, () => expect(holders()).not.toEqual([]))
        expect(holders()).toEqual([hasDaemon ? 0 : old])
      }
    },
  )

  test('does not move back and forth while its two holders cannot hear each other', () => {
    const { hosts, run, holders, router } = createLink(2)
    run(5000)
    hosts[1].segment = 1
    run(5000)
    expect(holders()).toEqual([0, 1])
    run(30_000, () => expect(router.next).toBe(hosts[1]))
  })

  test.for([0, 200, 400, 600, 800])(
    'is announced by the remaining holder after a partition that began at +%i ms',
    (offsetMs) => {
      const { hosts, run, router } = createLink(2)
      run(5000 + offsetMs)
      hosts[1].segment = 1
      run(5000 + 2 * offsetMs)
      hosts[1].segment = 0
      router.next = hosts[1]
      run(2500)
      expect(router.next).toBe(hosts[0])
    },
  )

  test('leaves a drained host, unless no other candidate would take it', () => {
    const { hosts, run, holders } = createLink(2)
    run(5000)
    hosts[0].isDrained = true
    run(1200)
    expect(holders()).toEqual([1])
    hosts[1].isDrained = true
    run(10_000, () => expect(holders()).toEqual([1]))
  })

  test('is not taken from another machine, even one that is silent for some seconds', () => {
    const { hosts, run, holders } = createLink(3)
    Object.assign(hosts[2], { hasDaemon: false, isMember: false, held: new Set([ADDRESS]) })
    for (const segment of [0, 1, 0]) {
      hosts[2].segment = segment
      run(8000, () => expect(holders()).toEqual([2]))
    }
    hosts[2].held.clear()
    run(12_000)
    expect(holders()).toEqual([0])
  })

  test('is released when another machine starts to use it', () => {
    const { hosts, run, holders } = createLink(3)
    Object.assign(hosts[2], { hasDaemon: false, isMember: false })
    run(5000)
    hosts[2].held.add(ADDRESS)
    run(1500)
    expect(holders()).toEqual([2])
  })

  test('stays below the rate limit of ARP inspection with three addresses', () => {
    const { hosts, run } = createLink(3, ADDRESSES)
    run(10_000)
    for (let second = 0; second < 30; second++) {
      for (const host of hosts) host.packets = 0
      hosts[0].dropsProbes = second % 10 < 2
      run(1000)
      expect(Math.max(...hosts.map(({ packets }) => packets))).toBeLessThan(15)
    }
  })
})
