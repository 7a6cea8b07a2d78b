/**
 * Tests that `navstar-dns`, as a real systemd service, keeps answering however it is terminated.
 */
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { bootSystemd } from '../../../testbed/lan/systemd-host.ts'
import { requireFeature } from '../../feature.ts'

const CHECKOUT = join(import.meta.dirname, '../../..')
const DIRECTORY = '/var/lib/navstar'

const SERVICE = {
  Type: 'notify',
  WatchdogSec: '3',
  Restart: 'always',
  RestartSec: '0',
  FileDescriptorStoreMax: '64',
}

test('answers queries while navstar-dns is killed, restarted or hung and the daemon is down', async (ctx) => {
  for (const feature of ['root', 'nftables', 'systemd'] as const) await requireFeature(ctx, feature)
  const host = await bootSystemd()
  onTestFinished(() => host.close())
  const start = (unit: string, properties: Readonly<Record<string, string>>, command: string) => {
    const given = Object.entries(properties).map(([name, value]) => `--property=${name}=${value}`)
    return host.run('systemd-run', [`--unit=${unit}`, ...given, ...command.split(' ')])
  }
  const pid = () => host.run('systemctl', ['show', '--value', '--property=MainPID', 'navstar-dns'])
  /** Sends one query without retries. */
  const ask = () =>
    host.run('dig', ['+short', '+tries=1', '+time=20', '@127.0.0.1', 'ready.spartan'])

  await host.run('mkdir', ['-p', `${DIRECTORY}/dns`])
  await start(
    'navstar-dns',
    SERVICE,
    `${CHECKOUT}/native/dns/navstar-dns --directory ${DIRECTORY}/dns`,
  )
  const daemon = `${CHECKOUT}/navstar agent --mesos none --docker-host none --services-file none --dataplane nftables --dns-listen 127.0.0.1:53`
  await start('navstar', {}, `${daemon} --state-directory ${DIRECTORY}`)
  await expect.poll(ask, { timeout: 60_000, interval: 200 }).toBe('127.0.0.1\n')
  await host.run('systemctl', ['stop', 'navstar'])

  // Removing and re-adding the address in the past must not close a socket now.
  const listen = { table: 'listen', key: '127.0.0.1:53' }
  const past = [listen, { ...listen, value: '' }].map((entry) => `${JSON.stringify(entry)}\n`)
  await host.run('tee', ['--append', `${DIRECTORY}/dns/dns.journal`], past.join(''))
  const socket = async () => (await host.run('ss', ['-Hlune', 'src', listen.key])).match(/ino:\d+/)
  const first = (await socket())?.[0] ?? 'none'

  let before = await pid()
  for (const end of ['kill --signal=KILL', 'restart', 'kill --signal=STOP']) {
    await host.run('systemctl', [...end.split(' '), 'navstar-dns'])
    expect(await ask(), end).toBe('127.0.0.1\n')
    expect((await socket())?.[0], end).toBe(first)
    const now = await pid()
    expect(now, end).not.toBe(before)
    before = now
  }
})
