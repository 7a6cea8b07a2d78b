/**
 * Injects a fault into every system call of CNI ADD, from its request to the daemon until it exits.
 */
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { type CniHost, EXECUTABLE, type PluginCall } from './cni-host.ts'
import { sharedHost } from './shared-cni-host.ts'
import { broken, type Syscall, syscallsFrom, traced } from './syscalls.ts'

let host: CniHost
let container: string
let add: PluginCall
let calls: readonly Syscall[] = []
const open = sharedHost('strace')

beforeEach(async (ctx) => {
  host = await open(ctx)
  container = await host.addContainer()
  add = { verb: 'ADD', configuration: host.configuration(), container }
  if (calls.length > 0) return
  // A host's first ADD may wait for its bridge, with system calls that no later ADD makes.
  await host.call(add)
  await host.call({ ...add, verb: 'DEL' })
  const file = join(host.directory, 'trace')
  const { code } = await host.call({ ...add, command: traced(file, EXECUTABLE) })
  expect(code).toBe(0)
  expect(await host.call({ ...add, verb: 'DEL' })).toMatchObject({ code: 0 })
  calls = await syscallsFrom(file, /^connect\(/)
  expect(calls.length).toBeGreaterThan(30)
})

async function leftovers(): Promise<readonly string[]> {
  const inside = await host.show(container, ['link', 'show', 'type', 'veth'])
  const names = inside.map(({ ifname }) => `inside: ${ifname}`)
  return [...names, ...(await host.leaks())]
}

async function expectAttached(): Promise<void> {
  const { output: prevResult, code } = await host.call(add)
  expect([code, prevResult]).toMatchObject([0, { ips: [{}, {}] }])
  const configuration = host.configuration({ prevResult })
  expect(await host.call({ ...add, verb: 'CHECK', configuration })).toMatchObject({ code: 0 })
}

/**
 * System calls with external effects. A kill before any other call leaves the same state as a kill
 * before the next of these.
 */
const NOTICED = ['connect', 'sendto', 'write', 'exit_group']
const noticed = () => calls.filter(({ name }) => NOTICED.includes(name))

describe('ADD that is killed before any system call that changes something', {
  timeout: 600_000,
}, () => {
  test('can be deleted', async () => {
    expect(noticed().length).toBeGreaterThan(15)
    for (const call of noticed()) {
      const killed = await host.call({ ...add, command: broken(call, 'signal=KILL', EXECUTABLE) })
      expect({ call, code: killed.code }).toEqual({ call, code: undefined })
      expect(await host.call({ ...add, verb: 'DEL' })).toMatchObject({ code: 0 })
      expect({ call, left: await leftovers() }).toEqual({ call, left: [] })
    }
  })

  test('can be repeated', async () => {
    for (const call of noticed()) {
      await host.call({ ...add, command: broken(call, 'signal=KILL', EXECUTABLE) })
      await expectAttached()
      await host.call({ ...add, verb: 'DEL' })
    }
    expect(await leftovers()).toEqual([])
  })
})

/** A failed memory call aborts the program, which is equivalent to a kill. */
const MEMORY = ['mmap', 'munmap', 'brk', 'mremap', 'mprotect', 'madvise', 'exit_group']

test('ADD either succeeds or leaks nothing when any one system call fails', async () => {
  const outcomes = { failed: 0, worked: 0 }
  for (const call of calls.filter(({ name }) => !MEMORY.includes(name))) {
    const command = broken(call, 'error=EIO', EXECUTABLE)
    const { code, output } = await host.call({ ...add, command })
    if (code === 0) {
      outcomes.worked += 1
      await expectAttached()
      await host.call({ ...add, verb: 'DEL' })
    } else {
      outcomes.failed += 1
      expect({ call, output }).toMatchObject({ call, output: { msg: expect.any(String) } })
    }
    expect({ call, left: await leftovers() }).toEqual({ call, left: [] })
  }
  expect(outcomes.failed).toBeGreaterThan(10)
}, 600_000)
