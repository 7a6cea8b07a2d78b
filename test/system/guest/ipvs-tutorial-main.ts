/** Follows the tutorial on three installed hosts whose dataplane is `ipvs`. It runs in a guest kernel. */
import assert from 'node:assert/strict'
import { Lan } from '../../../testbed/lan/lan.ts'
import { follow } from '../../docs/manual.ts'

const lan = await Lan.start(3)
for (const host of lan.hosts) await host.write('/etc/navstar/config.yaml', 'dataplane: ipvs\n')
await follow(lan, 'tutorial.md', {
  directory: lan.folder,
  before: async ({ host, command }) => console.log(`host${host}# ${command}`),
})
for (const host of lan.hosts) assert.match(await host.sh('navstar status'), /ipvs: in sync/)
await lan.close()
