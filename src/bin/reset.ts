import { existsSync } from 'node:fs'
import { fetchAdmin } from '../admin/client.ts'
import { NavstarError } from '../base/error.ts'
import { silentLog } from '../base/log.ts'
import { Scope } from '../base/scope.ts'
import type { DaemonConfig } from '../config/config.ts'
import { visitOwned } from '../daemon/owned.ts'
import { lockState } from '../daemon/state-lock.ts'
import { isHostPointed } from '../dns/dns.ts'
import { CONFIG_FLAGS, type Command, type Given, reportAll } from './command.ts'
import { usableConfigOf } from './usable-config.ts'

const PLACES = ['pin-directory', 'namespace-directory', 'state-directory', 'admin-listen', 'config']

/** `navstar reset`: takes navstar out of the kernel. */
export const resetCommand: Command = {
  name: 'reset',
  summary: 'Remove all of navstar’s kernel objects from this host',
  description: [
    'Lists what would be removed: VIPs of all planes, overlay networks, rules in other firewalls, the DNS',
    'addresses, and a navstar-dns that the daemon started. Changes nothing without --write.',
    '',
    'Stop the daemon first. Connections to VIPs may break, and containers on overlay networks lose their',
    'network. Files and sysctls are kept. Exits with 1 if something could not be removed; it is safe to retry.',
  ].join('\n'),
  flags: [
    { name: 'write', help: 'Do it' },
    ...CONFIG_FLAGS.filter(({ name }) => PLACES.includes(name)),
  ],
  run,
}

async function run(given: Given): Promise<number> {
  const { config, sources } = await usableConfigOf(given)
  if (sources.file === undefined) console.error('No configuration file was read; using defaults.')
  const isWriting = given.switches.has('write')
  const scope = new Scope(console.error)
  try {
    if (isWriting) await excludeDaemon(config, scope)
    // Printed at the end: a closed pipe must not end a reset halfway.
    const lines: string[] = []
    const failures = await visitOwned(config, async ({ name, remove }) => {
      if (isWriting) await remove()
      lines.push(`${isWriting ? 'removed' : 'would remove'} ${name}`)
    })
    if (lines.length > 0) console.log(lines.join('\n'))
    else if (failures.length === 0) console.log('Nothing to remove.')
    if (await isHostPointed(config.dns))
      console.error('warning: this host still asks navstar for names. Run: navstar setup --undo')
    return reportAll(failures)
  } finally {
    await scope.close()
  }
}

/** The lock keeps a daemon from starting meanwhile. The API finds one that has another state directory. */
async function excludeDaemon({ gossip, admin }: DaemonConfig, scope: Scope): Promise<void> {
  const { stateDirectory } = gossip
  try {
    if (existsSync(stateDirectory)) await lockState(stateDirectory, { log: silentLog, scope })
    await fetchAdmin(admin.listen, '/v1/navstar/status')
  } catch (error) {
    if (!(error instanceof NavstarError)) throw error
    if (error.code === 'ADMIN_UNREACHABLE') return
    throw new NavstarError('DAEMON_RUNNING', { attempt: 'reset', cause: error })
  }
  const cause = `it answers at ${admin.listen}`
  throw new NavstarError('DAEMON_RUNNING', { attempt: 'reset', cause })
}
