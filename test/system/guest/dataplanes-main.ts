/**
 * Runs dataplanes one after another in one kernel: `node dataplanes-main.ts ebpf nftables ipvs`.
 *
 * Prints one line of JSON per case, `{"name": "dataplane ipvs serves …", "error": "…"}`, without
 * `error` if the case passed. Without arguments it only loads its imports, which fills the compile
 * cache.
 */
import type { DataplaneKind } from '../../../src/l4lb/dataplane/dataplane.ts'
import { DataplaneFixture } from '../conformance/rig.ts'
import { BACKENDS, caseName, casesOf, DCOS_NET_CASE, services } from './dataplanes-cases.ts'
import { retireDcosNet } from './dcos-net-case.ts'

const dataplanes = process.argv.slice(2) as DataplaneKind[]
for (const kind of dataplanes) {
  const rig = await DataplaneFixture.open({ kind })
  for (const site of BACKENDS) await rig.serve(site, 8080)
  await rig.put(...services())
  for (const each of casesOf(kind)) await report(caseName(kind, each), () => each.prove(rig))
  await rig.close()
}
if (dataplanes.length > 0) await report(DCOS_NET_CASE, retireDcosNet)

async function report(name: string, prove: () => Promise<void>): Promise<void> {
  const error = await prove().then(
    () => undefined,
    (reason: unknown) => String(reason),
  )
  process.stdout.write(`${JSON.stringify({ name, error })}\n`)
}
