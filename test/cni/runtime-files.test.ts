import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test, vi } from 'vitest'
import { NavstarError } from '../../src/base/errors.ts'
import { Table } from '../../src/base/table.ts'
import { applyFilePlan, CniFileWatcher, type CniTarget, planFiles } from '../../src/cni/cni.ts'
import { CNI_DEFAULTS } from '../../src/cni/config.ts'
import type { Network, NetworkName } from '../../src/model/network.ts'
import { VirtualClock } from '../../testbed/fakes/clock.ts'
import { testContext, testDirectory } from '../context.ts'

function createTarget(runtime: CniTarget['runtime'] = 'mesos') {
  const target = {
    runtime,
    unit: 'mesos-agent',
    configDirectory: testDirectory(),
    binaryDirectory: testDirectory(),
  }
  const pathOf = (name: string) => join(target.configDirectory, name)
  const sync = async (...networks: string[]) => {
    const plan = planFiles(target, networks as NetworkName[], CNI_DEFAULTS)
    await applyFilePlan(target, plan, process.execPath)
    return plan
  }
  return { target, pathOf, sync, list: () => readdirSync(target.configDirectory).sort() }
}

test('Mesos gets the names of DC/OS for the default network, until a network has such a name', async () => {
  const { sync, list, pathOf } = createTarget()
  const listAliases = () =>
    list().map((name) => JSON.parse(readFileSync(pathOf(name), 'utf8')).network)
  await sync('navstar')
  expect(list()).toEqual(['dcos.conf', 'mesos-bridge.conf', 'navstar.conf'])
  expect(listAliases()).toEqual(['navstar', 'navstar', undefined])
  await sync('navstar', 'dcos')
  expect(listAliases()).toEqual([undefined, 'navstar', undefined])
})

test('the file of a removed network is deleted, but no file that navstar did not write', async () => {
  const { sync, list, pathOf } = createTarget('nomad')
  await sync('navstar', 'db')
  writeFileSync(pathOf('db.bak'), readFileSync(pathOf('db.conflist')))
  writeFileSync(pathOf('lab.conflist'), '{"name":"lab","plugins":[{"type":"navstar-cni"}]}')
  expect((await sync('navstar')).writes.size).toBe(0)
  expect(list()).toEqual(['db.bak', 'lab.conflist', 'navstar.conflist'])
})

test.for([
  ['ucr.cni', '{"name":"mesos-bridge","type":"bridge"}', 'dcos.conf', 0],
  ['dcos.conf', '{"name":"dcos","type":"navstar-cni","dns":{}}', 'mesos-bridge.conf', 0],
  ['site.json', '{"name":"dcos","type":"calico"}', 'mesos-bridge.conf', 1],
  ['dcos.conf', '{', 'mesos-bridge.conf', 1],
] as const)('%s with %s keeps its network', async ([name, text, own, conflictCount]) => {
  const { sync, list, pathOf } = createTarget()
  await sync('dcos')
  writeFileSync(pathOf(name), text)
  expect((await sync('dcos')).conflicts).toHaveLength(conflictCount)
  expect(list()).toEqual([name, own].sort())
  expect(readFileSync(pathOf(name), 'utf8')).toBe(text)
})

describe('the daemon', () => {
  async function watch(name?: CniTarget['runtime']) {
    const { target, sync } = createTarget(name)
    const clock = new VirtualClock()
    const ctx = testContext(clock)
    const paths = {
      targets: join(ctx.stateDirectory, 'targets'),
      request: join(ctx.stateDirectory, 'request'),
    }
    const networks = new Table<NetworkName, Network>()
    const define = (...all: object[]) =>
      networks.replace(new Map((all as Network[]).map((each) => [each.name, each])))
    const runtime = {
      status: { state: 'current' },
      connectCount: 0,
      hasCniNetworks: vi.fn(async () => true),
    }
    writeFileSync(paths.targets, JSON.stringify([target]))
    await sync('db')
    new CniFileWatcher(ctx, CNI_DEFAULTS, {
      networks,
      runtimes: { mesos: runtime, nomad: runtime },
      paths,
    })
    const isRequestedWithin = async (durationMs: number) => {
      await clock.advance(durationMs)
      const isRequested = existsSync(paths.request)
      rmSync(paths.request, { force: true })
      return isRequested
    }
    const listProblems = async () => (await ctx.health.list()).map(({ message }) => message)
    return { define, sync, runtime, paths, isRequestedWithin, listProblems }
  }

  test('requests an update for a new network at once, and reports one that has no effect', async () => {
    const { define, sync, isRequestedWithin, listProblems } = await watch()
    define({ name: 'db' }, { name: 'web' })
    expect(await isRequestedWithin(0)).toBe(true)
    expect([await isRequestedWithin(15_000), await listProblems()]).toEqual([false, []])
    expect([await isRequestedWithin(15_000), await listProblems()]).toEqual([
      true,
      [expect.stringContaining('web.conf')],
    ])
    await sync('db', 'web')
    expect([await isRequestedWithin(30_000), await listProblems()]).toEqual([false, []])
  })

  test('requests an update once for each start of a runtime', async () => {
    const { define, runtime, isRequestedWithin } = await watch()
    define({ name: 'db' })
    runtime.connectCount++
    expect([await isRequestedWithin(3000), await isRequestedWithin(30_000)]).toEqual([true, false])
  })

  test('requests nothing before it knows the networks, for a Compose project, or without the set-up', async () => {
    const { define, paths, isRequestedWithin } = await watch()
    expect(await isRequestedWithin(3000)).toBe(false)
    define({ name: 'db' }, { name: 'shop.default', project: {} })
    expect(await isRequestedWithin(3000)).toBe(false)
    rmSync(paths.targets)
    define()
    expect(await isRequestedWithin(3000)).toBe(false)
  })

  test.for([
    ['mesos', 'systemctl restart mesos-agent'],
    ['nomad', 'systemctl reload nomad'],
  ] as const)('asks %s again after each start, and advises %s', async ([name, command]) => {
    const { define, runtime, listProblems } = await watch(name)
    define({ name: 'db' })
    expect(await listProblems()).toEqual([])
    runtime.hasCniNetworks.mockResolvedValue(false)
    expect(await listProblems()).toEqual([])
    runtime.connectCount++
    expect(await listProblems()).toEqual([expect.stringContaining(command)])
  })

  test.for([
    ['MESOS_UNREACHABLE', 1],
    ['MESOS_FORBIDDEN', 0],
  ] as const)('asks for the flags again unless access is denied: %s', async ([code, count]) => {
    const { define, runtime, listProblems } = await watch()
    define({ name: 'db' })
    runtime.hasCniNetworks
      .mockRejectedValueOnce(new NavstarError(code, { attempt: 'GET_FLAGS' }))
      .mockResolvedValue(false)
    expect(await listProblems()).toEqual([])
    expect(await listProblems()).toHaveLength(count)
  })
})
