/**
 * Runs dataplanes one after another on one host: `node dataplanes-main.ts ebpf nftables ipvs`.
 *
 * Prints one line of JSON per case, `{"name": "dataplane ipvs serves …", "error": "…"}`, without
 * `error` if the case passed. Without arguments it only loads its imports, which fills the compile
 * cache.
 */
import assert from 'node:assert/strict'
import type { DataplaneKind } from '../../../src/l4lb/dataplane/dataplane.ts'
import { DataplaneFixture } from '../conformance/rig.ts'
import { SwitchingFixture } from '../conformance/switching.ts'
import {
  BACKENDS,
  caseName,
  casesOf,
  DCOS_NET_CASE,
  openFlow,
  services,
  switchName,
} from './dataplanes-cases.ts'
import { retireDcosNet } from './dcos-net-case.ts'

const [first, ...others] = process.argv.slice(2) as DataplaneKind[]
if (first !== undefined) {
  await serveInTurn([first, ...others])
  await report(DCOS_NET_CASE, retireDcosNet)
}

async function serveInTurn(
  dataplanes: readonly [DataplaneKind, ...DataplaneKind[]],
): Promise<void> {
  const rig = await DataplaneFixture.open({ kind: dataplanes[0] })
  for (const site of BACKENDS) await rig.serve(site, 8080)
  const switched = new SwitchingFixture(rig)
  await switched.serve(...services())
  /** The server of each connection that stays open across the switches. */
  const flows = new Map<string, string>()
  for (const [turn, dataplane] of dataplanes.entries()) {
    if (turn > 0) {
      await report(switchName(turn), async () => {
        await switched.switchTo(dataplane)
        for (const [flow, server] of flows) {
          assert.equal((await rig.at('host').say(flow)).server, server, flow)
        }
      })
    }
    const flow = `made by ${dataplane}`
    flows.set(flow, await openFlow(rig, flow))
    for (const each of casesOf(dataplane))
      await report(caseName(dataplane, each), () => each.prove(rig))
  }
  await rig.close()
}

async function report(name: string, prove: () => Promise<void>): Promise<void> {
  const error = await prove().then(
    () => undefined,
    (reason: unknown) => String(reason),
  )
  process.stdout.write(`${JSON.stringify({ name, error })}\n`)
}
