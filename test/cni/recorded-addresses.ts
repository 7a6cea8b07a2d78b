import { Registry } from 'prom-client'
import type { DaemonContext } from '../../src/base/context.ts'
import { HealthRegistry } from '../../src/base/health.ts'
import { silentLog } from '../../src/base/log.ts'
import { StateWriter } from '../../src/base/state-dir.ts'
import { Table } from '../../src/base/table.ts'
import { RepairLog } from '../../src/overlay/context.ts'
import { Ipam, type IpamSources } from '../../src/overlay/ipam/ipam.ts'
import { blockOf, DCOS, tableOfBlocks, tableOfNetworks } from '../overlay/cluster.ts'

/**
 * The daemon's addresses, recorded on disk. Unless told otherwise, it has block 1 of network `dcos`, which is
 * 9.0.1.0/24 and fd01:b:0:0:1::/80.
 */
export function recordedAddresses({
  stateDirectory,
  clock,
  scope,
  health = new HealthRegistry({ clock, log: silentLog }),
  state = new StateWriter({ clock, scope, log: silentLog }),
  ...overrides
}: Pick<DaemonContext, 'stateDirectory' | 'clock' | 'scope'> &
  Partial<IpamSources & Pick<DaemonContext, 'health' | 'state'>>): Ipam {
  const ctx = {
    clock,
    scope,
    health,
    state,
    stateDirectory,
    log: silentLog,
    registry: new Registry(),
  }
  return new Ipam(ctx, {
    networks: tableOfNetworks([DCOS]),
    ownSubnets: tableOfBlocks([blockOf(DCOS, 1)]),
    usage: new Table(),
    isFresh: () => true,
    waitUntilProgrammed: async () => undefined,
    portMappingRefusalOf: async () => undefined,
    describeOwner: () => undefined,
    kernel: { bridges: [], containers: [] },
    observeKernel: async () => ({ bridges: [], containers: [] }),
    repairs: new RepairLog(ctx),
    boot: { id: '1', uptimeMs: () => clock.nowMs() },
    ...overrides,
  })
}
