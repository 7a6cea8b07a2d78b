/**
 * `npm run chaos -- [--seeds 1..5] [--faults 40] [--hosts 4] [--dataplane NAME] [--only KIND,…]
 * [--outage SECONDS] [--store embedded|zookeeper]`
 *
 * Injects `--faults` faults per seed (see `chaos.ts`). Without `--dataplane`, odd seeds use `ebpf`
 * and even seeds use `nftables`. Exits with 1 if a check failed, and with 2 for a wrong option.
 */
import '../../src/cli/node-version.ts'
import { parseArgs } from 'node:util'
import * as v from 'valibot'
import { errorMessageOf } from '../../src/base/errors.ts'
import { seedsOf } from '../seeds.ts'
import { runChaos } from './chaos.ts'
import { FAULTS } from './faults.ts'

const countSchema = (least: number) =>
  v.pipe(v.string(), v.digits(), v.transform(Number), v.minValue(least))

const optionsSchema = v.object({
  seeds: v.pipe(v.optional(v.string(), '1..5'), v.transform(seedsOf)),
  faults: v.optional(countSchema(1), '40'),
  hosts: v.optional(countSchema(4), '4'),
  outage: v.optional(countSchema(0), '0'),
  dataplane: v.optional(v.picklist(['ebpf', 'nftables', 'ipvs'])),
  store: v.optional(v.picklist(['embedded', 'zookeeper']), 'embedded'),
  only: v.pipe(
    v.optional(v.string(), Object.keys(FAULTS).join()),
    v.transform((text) => text.split(',')),
    v.array(v.picklist(Object.keys(FAULTS))),
  ),
})

function readOptions(): v.InferOutput<typeof optionsSchema> {
  try {
    const names = Object.keys(optionsSchema.entries)
    const options = Object.fromEntries(names.map((name) => [name, { type: 'string' }] as const))
    const result = v.safeParse(optionsSchema, parseArgs({ options }).values)
    if (result.success) return result.output
    throw new Error(`--${result.issues[0].path?.[0].key}: ${result.issues[0].message}`)
  } catch (error) {
    console.error(errorMessageOf(error))
    process.exit(2)
  }
}

const { seeds, faults, hosts, only: kinds, outage, store, dataplane: chosen } = readOptions()
for (const seed of seeds) {
  const dataplane = chosen ?? (seed % 2 === 1 ? 'ebpf' : 'nftables')
  const logDirectory = `.build/logs/chaos-${seed}`
  const print = console.log
  print(`seed ${seed}: ${hosts} hosts, dataplane ${dataplane}, store ${store}`)
  const result = await runChaos({
    seed,
    faults,
    hosts,
    dataplane,
    store,
    kinds,
    outageSeconds: outage,
    logDirectory,
    print,
  })
  const { requests, outsideRequests, excusedFailures, violations } = result
  print(
    `seed ${seed}: ${result.faults} faults, ${requests} requests (${outsideRequests} from outside), ${excusedFailures} failed during data-path faults, ${violations.length} violations`,
  )
  if (violations.length === 0) continue
  print([...violations, `The daemons' logs are in ${logDirectory}.`].join('\n'))
  process.exitCode = 1
}
