/** The systemd fixture itself: it is independent of the machine, and its failures are immediate. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, expect, onTestFinished, test } from 'vitest'
import { bootSystemd } from '../../../testbed/lan/systemd-host.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'

beforeEach(async (ctx) => {
  for (const feature of ['root', 'systemd'] as const) await requireFeature(ctx, feature)
})

test("a host sees none of the machine's files, and runs only the journal and D-Bus", async () => {
  const host = await bootSystemd()
  onTestFinished(() => host.close())
  const marker = join(testDirectory(), 'marker')
  writeFileSync(marker, '')
  await expect(host.run('ls', [marker])).rejects.toThrow('No such file')
  const list = (...args: string[]) => host.run('systemctl', [...args, '--plain', '--no-legend'])
  expect(await list('list-unit-files')).not.toMatch(/^\S+ +enabled /m)
  await host.run('systemctl', ['start', 'multi-user.target', 'dbus'])
  const running = (await list('list-units', '--type=service', '--state=running')).match(/^\S+/gm)
  const ofSystemd = /^(systemd-journald|systemd-logind|console-getty|ready)\./
  expect(running?.filter((unit) => !ofSystemd.test(unit))).toEqual(['dbus.service'])
})

test('a boot that fails reports its output', async () => {
  const booting = bootSystemd('/nonexistent.img')
  await expect(booting).rejects.toThrow(/the systemd host exited with 1.*nonexistent\.img/s)
})

let reported: string | undefined

test.fails('a host that dies fails the running test', { timeout: 60_000 }, async () => {
  const host = await bootSystemd()
  onTestFinished(async ({ task }) => {
    reported = task.result?.errors?.[0]?.message
    await host.close()
  })
  process.kill(host.pid, 'SIGKILL')
  await new Promise(() => undefined)
})

test('that failure names the host', () => {
  expect(reported).toMatch(/the systemd host exited with 1.*stopped by itself/s)
})
