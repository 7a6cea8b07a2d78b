/**
 * `npm run bench [-- NAME…] [--large] [--repeats N] [--seconds S] [--nodes N,…]` runs all
 * benchmarks, or the named ones, and prints one table. It asserts nothing, because times depend on
 * the machine. Ratios are more stable.
 */
import '../src/cli/node-version.ts'
import { parseArgs } from 'node:util'
import { measureApplications } from './applications.ts'
import { measureChange } from './change.ts'
import { measureChoice } from './choice.ts'
import { measureCluster } from './cluster.ts'
import { measureCni } from './cni.ts'
import { measureConnect } from './connect.ts'
import { measureDeploy } from './deploy.ts'
import { measureDns } from './dns.ts'
import { measureEncryption } from './encryption.ts'
import { measureForwarded } from './forward.ts'
import { measureGossip } from './gossip.ts'
import { measureIdle } from './idle.ts'
import { measureIngress } from './ingress.ts'
import { measureIpvs } from './ipvs.ts'
import { measureMemory, measureScrape, measureSuspicion } from './loop.ts'
import { describeLoad, describeMachine } from './machine.ts'
import { measureOverlay } from './overlay.ts'
import { measurePeers } from './peers.ts'
import { inSandbox } from './places.ts'
import { measureReach } from './reach.ts'
import { measureScale } from './scale.ts'
import type { Measure } from './settings.ts'
import { measureSize } from './size.ts'
import { measureSync } from './sync.ts'
import { formatTable, type Row } from './table.ts'
import { measureUi } from './ui.ts'

const MEASURES: Readonly<Record<string, Measure>> = {
  applications: measureApplications,
  encryption: measureEncryption,
  connect: measureConnect,
  ipvs: measureIpvs,
  forward: measureForwarded,
  deploy: measureDeploy,
  ingress: measureIngress,
  choice: measureChoice,
  change: measureChange,
  sync: measureSync,
  memory: measureMemory,
  suspicion: measureSuspicion,
  scrape: measureScrape,
  size: measureSize,
  idle: measureIdle,
  peers: measurePeers,
  reach: measureReach,
  gossip: measureGossip,
  cluster: measureCluster,
  scale: measureScale,
  cni: measureCni,
  overlay: measureOverlay,
  dns: measureDns,
  ui: measureUi,
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    help: { type: 'boolean', default: false },
    large: { type: 'boolean', default: false },
    repeats: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '2' },
    nodes: { type: 'string', default: '1000,3000,10000' },
  },
})
if (values.help) {
  console.log('Usage: npm run bench -- [NAME…] [--large] [--repeats N] [--seconds S] [--nodes N,…]')
  console.log(`Names: ${Object.keys(MEASURES).join(', ')}; see docs/design/bench.md.`)
  process.exit(0)
}
const unknown = positionals.filter((name) => MEASURES[name] === undefined)
if (unknown.length > 0) {
  console.error(`no such measure: ${unknown}; there are ${Object.keys(MEASURES).join(', ')}`)
  process.exit(2)
}
const settings = {
  isLarge: values.large,
  repeats: Number(values.repeats),
  seconds: Number(values.seconds),
  nodes: values.nodes.split(',').map(Number),
  say: (line: string) => console.error(`bench: ${line}`),
}

console.log(describeMachine())
const rows: Row[] = []
for (const [name, measure] of Object.entries(MEASURES)) {
  if (positionals.length > 0 && !positionals.includes(name)) continue
  settings.say(`${name}, ${describeLoad()}`)
  rows.push(...(await inSandbox((sandbox) => measure(sandbox, settings))))
}
console.log(`\n${formatTable(rows)}\n\n${describeLoad()} at the end`)
