import { expect, test } from 'vitest'
import { RetryWindows } from '../../../src/l4lb/balancer/retry-windows.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Port } from '../../../src/model/port.ts'
import { type Backend, type Service, serviceKeyOf } from '../../../src/model/vip.ts'

const BACKEND: Backend = { address: '10.0.0.1' as Ip, port: 80 as Port, weight: 1 }
const WEB: Service = {
  protocol: 'tcp',
  address: '11.0.0.1' as Ip,
  port: 80 as Port,
  backends: [BACKEND],
  options: { retrySeconds: 15 },
}
const UNBOUND: Service = { ...WEB, backends: [{ ...BACKEND, drainReason: 'unbound' }] }
const KEY = serviceKeyOf(WEB)

function open(isStarted = true) {
  const windows = new RetryWindows()
  return {
    windows,
    set: (service: Service | undefined, nowMs: number) =>
      windows.update(new Map([[KEY, service]]), nowMs, isStarted).get(KEY),
    tick: (nowMs: number) => [...windows.update(new Map(), nowMs, isStarted).values()],
  }
}

test('a removed service stays for its retry time', () => {
  const { windows, set, tick } = open()
  expect(set(WEB, 0)?.retry).toBe('ready')
  expect(set(undefined, 1000)).toEqual({ ...WEB, backends: [], retry: 'waiting' })
  expect(windows.nextDueMs).toBe(16_000)
  expect(tick(15_999)).toEqual([])
  expect(tick(16_000)).toEqual([undefined])
  expect(windows.nextDueMs).toBe(Number.POSITIVE_INFINITY)
})

test('only a backend that listens ends an outage', () => {
  const { set, tick } = open()
  set(WEB, 0)
  set(undefined, 1000)
  expect(set(UNBOUND, 10_000)?.retry).toBe('waiting')
  expect(tick(16_000)).toEqual([UNBOUND])
  expect(set(UNBOUND, 17_000)).toBe(UNBOUND)
  expect(set(WEB, 18_000)?.retry).toBe('ready')
  expect(set(UNBOUND, 19_000)?.retry).toBe('waiting')
})

test('a restart of the daemon does not make connects wait again', () => {
  expect(open(false).set(UNBOUND, 0)).toBe(UNBOUND)
  expect(open(true).set(UNBOUND, 0)?.retry).toBe('waiting')
})

test('UDP services and services that have dropped the option are not retried', () => {
  const { set } = open()
  expect(set({ ...WEB, protocol: 'udp' }, 0)?.retry).toBeUndefined()
  set(WEB, 0)
  expect(set({ ...WEB, options: {} }, 0)?.retry).toBeUndefined()
  expect(set(undefined, 0)).toBeUndefined()
})
