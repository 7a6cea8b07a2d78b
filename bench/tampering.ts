/** Measures how long a dataplane takes to repair large-scale tampering. */
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { execCommand } from '../src/base/exec.ts'
import { LAYOUT_VERSION } from '../src/l4lb/dataplane/ebpf/loader.ts'
import type { DataplaneKind, RunningBalancer } from '../src/l4lb/l4lb.ts'
import type { DataplaneSandbox } from './dataplanes.ts'

/** A third-party modification of the dataplane's kernel state. */
interface Tampering {
  readonly what: string
  readonly inflict: (sandbox: DataplaneSandbox) => Promise<unknown>
}

const TAMPERINGS: Readonly<Record<DataplaneKind, readonly Tampering[]>> = {
  ebpf: [
    {
      what: 'a program unpinned',
      inflict: ({ pinDirectory }) => rm(join(pinDirectory, LAYOUT_VERSION, 'link-connect4')),
    },
  ],
  nftables: [
    { what: 'all slots deleted', inflict: nft('flush map inet navstar slots4') },
    { what: 'table flushed', inflict: nft('flush table inet navstar') },
    { what: 'table deleted', inflict: nft('delete table inet navstar') },
  ],
  ipvs: [{ what: 'all deleted', inflict: inNamespace('ipvsadm', '-C') }],
}

const POLL_MS = 5
const TIMEOUT_MS = 60_000

/** Applies each kind of tampering in turn and returns the time that each repair took. */
export async function measureRepairs(
  { dataplane, sandbox }: { readonly dataplane: DataplaneKind; readonly sandbox: DataplaneSandbox },
  l4lb: Pick<RunningBalancer, 'status'>,
): Promise<Record<string, number>> {
  const times: Record<string, number> = {}
  for (const { what, inflict } of TAMPERINGS[dataplane]) {
    const { drifts } = l4lb.status()
    await inflict(sandbox)
    const startMs = performance.now()
    while (l4lb.status().drifts === drifts || !l4lb.status().isInSync) {
      if (performance.now() - startMs > TIMEOUT_MS)
        throw new Error(`${dataplane}, ${what}: no repair`)
      await sleep(POLL_MS)
    }
    times[what] = performance.now() - startMs
  }
  return times
}

function nft(command: string): Tampering['inflict'] {
  return inNamespace('nft', command)
}

function inNamespace(...command: readonly string[]): Tampering['inflict'] {
  return ({ namespacePath }) => execCommand('nsenter', [`--net=${namespacePath}`, ...command])
}
