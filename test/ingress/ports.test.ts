import { describe, expect, test } from 'vitest'
import { PortAssigner, type PortInputs } from '../../src/ingress/ports.ts'
import { ServiceAliases } from '../../src/l4lb/balancer/aliases.ts'
import type { PortUse } from '../../src/model/ingress.ts'
import type { Ip } from '../../src/model/ip.ts'
import type { Port } from '../../src/model/port.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../src/model/vip.ts'
import { parseVipLabels } from '../../src/model/vip-label.ts'

const [HOST, HOST6, FLOATING] = ['10.0.0.1', 'fd00::1', '10.0.0.50'] as Ip[] as [Ip, Ip, Ip]
const NGINX: PortUse = { protocol: 'tcp', port: 80, address: '0.0.0.0' as Ip, owner: 'nginx' }

function request(name: string, publish = '80', backend = '9.0.1.2'): Service {
  const port = 80 as Port
  const address = `11.0.0.${name.charCodeAt(0)}` as Ip
  const backends = [{ address: backend as Ip, port, weight: 1 }]
  return { name, address, port, protocol: 'tcp', backends, options: { publish } }
}

function createAssigner(
  saved?: ReturnType<PortAssigner['save']>,
  boot = saved ? 'second' : 'first',
) {
  const assigner = new PortAssigner([[80, 90]], saved, 0, boot)
  const assign = (seconds: number, requests: Service[], inputs: Partial<PortInputs> = {}) =>
    assigner.assign({
      requests,
      exists: (key) => requests.some((each) => serviceKeyOf(each) === key),
      addresses: [FLOATING, HOST, HOST6],
      floating: [FLOATING],
      uses: [],
      isServed: () => false,
      peerClaims: [],
      nowMs: seconds * 1000,
      wallMs: 1e6 + seconds * 1000,
      ...inputs,
    })
  /** Returns the service that has port 80 of the host's own address. */
  const owner = (...args: Parameters<typeof assign>) =>
    assign(...args).find(({ endpoints }) => endpoints.has(`tcp/${HOST}/80` as ServiceKey))?.service
  return { assigner, assign, owner }
}

describe('a published port', () => {
  const [a, b] = [request('a'), request('b')]

  test('waits longer for its former service after a reboot than after a reload', () => {
    const before = createAssigner()
    before.assign(0, [a])
    const ownerAfter = (boot: string) => createAssigner(before.assigner.save(), boot).owner(16, [b])
    expect([ownerAfter('first'), ownerAfter('second')]).toEqual([
      expect.stringMatching(/^b/),
      undefined,
    ])
  })

  test('is served on the addresses of its IP version, if the operator lists it', () => {
    const requests = [a, request('b', '443'), request('c', `${FLOATING}:81`)]
    expect(
      createAssigner()
        .assign(0, requests)
        .map(({ endpoints }) => [...endpoints.keys()]),
    ).toEqual([[`tcp/${FLOATING}/80`, `tcp/${HOST}/80`], [`tcp/${FLOATING}/81`]])
  })

  test('stays with its first service through a redeployment, and then passes on', () => {
    const { owner, assign } = createAssigner()
    owner(0, [b])
    expect(assign(1, [a, b])[1]?.refusal).toMatch(/^PORT_TAKEN.*belongs to b:80/)
    expect([
      owner(10, [a]),
      owner(12, [a, b]),
      owner(26, [a]),
      owner(28, [a]),
      owner(29, [a, b]),
    ]).toEqual(['b:80', 'b:80', 'b:80', 'a:80', 'a:80'])
  })

  test('is closed at once when its service drops the label', () => {
    const { owner } = createAssigner()
    owner(0, [a])
    expect(owner(1, [], { exists: () => true })).toBeUndefined()
  })

  test('goes to the same service on a new entry host, and after a reboot', () => {
    const first = createAssigner()
    const peerClaims = first.assign(0, [b])
    expect(createAssigner().owner(5, [a, b], { peerClaims })).toBe('b:80')
    const rebooted = createAssigner(first.assigner.save())
    expect([rebooted.owner(1, [a]), rebooted.owner(40, [a, b])]).toEqual([undefined, 'b:80'])
  })

  test('stays with a program of the host through its restart and a reboot, except on a floating address', () => {
    const { assigner, assign, owner } = createAssigner()
    expect([...(assign(0, [a], { uses: [NGINX] })[0]?.endpoints.keys() ?? [])]).toEqual([
      `tcp/${FLOATING}/80`,
    ])
    expect(createAssigner(assigner.save()).owner(50, [a])).toBeUndefined()
    expect([owner(10, [a]), owner(16, [a])]).toEqual([undefined, 'a:80'])
  })

  test('is kept, and reported, when a program starts to listen on it', () => {
    const [assignment] = createAssigner().assign(0, [a], { uses: [NGINX], isServed: () => true })
    expect(assignment?.endpoints.size).toBe(2)
    expect(assignment?.conflict).toContain('nginx gets no connections')
  })

  test('is left to its own backend without a conflict', () => {
    const [assignment] = createAssigner().assign(0, [request('a', '80', HOST)], { uses: [NGINX] })
    expect(assignment).toMatchObject({
      refusal: `its own backend answers at ${HOST}:80, behind the host’s firewall`,
      conflict: undefined,
    })
  })

  test('may name an address, which is no VIP label', () => {
    const labels = [
      { key: 'VIP_0', value: '/web:80' },
      { key: 'VIP_0_PUBLISH', value: '10.0.0.50:80' },
    ]
    expect(parseVipLabels(labels, () => undefined)).toEqual({
      vips: ['/web:80'],
      vipOptions: [{ vip: '/web:80', option: 'PUBLISH', value: '10.0.0.50:80' }],
    })
  })

  test('follows its service, retries by default, and waits when the service is gone', () => {
    const [key, source] = [`tcp/${HOST}/80` as ServiceKey, serviceKeyOf(a)]
    const [aliases, table] = [new ServiceAliases(), new Map([[key, { source }]])]
    expect(aliases.update(new Map(), table).size).toBe(0)
    expect(aliases.update(new Map([[source, a]]), table).get(key)).toMatchObject({
      address: HOST,
      backends: a.backends,
      options: { retrySeconds: 15 },
    })
    expect(aliases.update(new Map([[source, undefined]]), table).get(key)?.backends).toEqual([])
    expect([...aliases.update(new Map(), new Map())]).toEqual([[key, undefined]])
  })
})

test.for<[Partial<PortUse>, readonly Ip[]]>([
  [{}, [HOST6]],
  [{ address: '::' as Ip }, []],
  [{ address: undefined }, []],
  [{ address: HOST6 }, [HOST]],
  [{ protocol: 'udp' }, [HOST, HOST6]],
  [{ port: 81 }, [HOST, HOST6]],
])('a program of the host with %o leaves port 80 free at %j', ([use, free]) => {
  const requests = [request('a'), { ...request('a'), address: 'fd01:c::1' as Ip }]
  const inputs = { addresses: [HOST, HOST6], uses: [{ ...NGINX, ...use }] }
  const [assignment] = createAssigner().assign(0, requests, inputs)
  expect([...(assignment?.endpoints.keys() ?? [])]).toEqual(free.map((each) => `tcp/${each}/80`))
})

describe('a second service', () => {
  const [a, b] = [request('a'), request('b')]

  test('does not get a port that is served, even if the clock was set back', () => {
    const { assign } = createAssigner()
    assign(0, [b])
    const assignments = assign(1, [a, b], { wallMs: 0, isServed: () => true })
    expect(assignments.map(({ service, endpoints }) => [service, endpoints.size])).toEqual([
      ['b:80', 2],
      ['a:80', 0],
    ])
  })

  test('gets the port at once when the first drops its label', () => {
    const { owner } = createAssigner()
    expect(owner(0, [b, a])).toBe('a:80')
    expect(owner(1, [b], { exists: () => true })).toBe('b:80')
  })

  test('may have the same port for UDP', () => {
    const [, udp] = createAssigner().assign(0, [a, { ...b, protocol: 'udp' }], {
      addresses: [HOST],
    })
    expect([...(udp?.endpoints.keys() ?? [])]).toEqual([`udp/${HOST}/80`])
  })
})
