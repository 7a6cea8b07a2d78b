/** Switches the dataplane of a fixture while connections stay open and new ones arrive. */
import { systemClock } from '../../../src/base/clock.ts'
import { Table } from '../../../src/base/table.ts'
import { openNamespace } from '../../../src/kernel/namespace.ts'
import { trackSockets } from '../../../src/l4lb/dataplane/conntrack.ts'
import type { DataplaneKind, DrainingDataplane } from '../../../src/l4lb/dataplane/dataplane.ts'
import { DrainingEbpf } from '../../../src/l4lb/dataplane/ebpf/retire.ts'
import { DrainingIpvs } from '../../../src/l4lb/dataplane/ipvs/retire.ts'
import { DrainingNftables } from '../../../src/l4lb/dataplane/nftables/retire.ts'
import { SwitchableDataplane } from '../../../src/l4lb/dataplane/switch.ts'
import { type Service, type ServiceKey, serviceKeyOf } from '../../../src/model/vip.ts'
import type { SandboxPaths } from './network.ts'
import { openDataplaneAt } from './open-dataplane.ts'
import type { DataplaneFixture } from './rig.ts'

/** Opens the state that a retired dataplane left on the fixture's host. */
export async function openRetiredAt(
  kind: DataplaneKind,
  places: SandboxPaths,
  services: Iterable<Service> = [],
): Promise<DrainingDataplane> {
  if (kind === 'ebpf') {
    const beforeDetaching = () => trackSockets(services, places.hostNamespace)
    return new DrainingEbpf(
      { ...places, cgroup: places.inside },
      { beforeDetaching, services: () => services },
    )
  }
  const namespace = await openNamespace(places.hostNamespace)
  if (kind === 'ipvs') return new DrainingIpvs(namespace)
  return new DrainingNftables(namespace, () => services)
}

/** Retires a dataplane. @returns true if kernel state remains */
async function retireAt(
  kind: DataplaneKind,
  places: SandboxPaths,
  services: Iterable<Service>,
): Promise<boolean> {
  const retired = await openRetiredAt(kind, places, services)
  try {
    return await retired.retire()
  } finally {
    retired.close()
  }
}

/** Sweeps a retired dataplane. @returns true if no kernel state remains */
export async function sweepAt(
  kind: DataplaneKind,
  places: SandboxPaths,
  services: Iterable<Service> = [],
): Promise<boolean> {
  const retired = await openRetiredAt(kind, places, services)
  try {
    return await retired.sweep()
  } finally {
    retired.close()
  }
}

/** A fixture whose dataplane can be switched. */
export class SwitchingFixture {
  readonly fixture: DataplaneFixture
  readonly dataplane: SwitchableDataplane
  readonly #services: Table<ServiceKey, Service> = new Table()

  /** Takes over the fixture's dataplane. */
  constructor(fixture: DataplaneFixture) {
    this.fixture = fixture
    this.dataplane = new SwitchableDataplane(fixture.dataplane, systemClock)
    this.dataplane.onChange(() => undefined)
    fixture.adopt(this.dataplane)
  }

  /** Programs exactly these services. */
  async serve(...services: readonly Service[]): Promise<void> {
    await this.fixture.put(...services)
    this.#services.replace(new Map(services.map((each) => [serviceKeyOf(each), each])))
  }

  async switchTo(kind: DataplaneKind): Promise<void> {
    const { paths } = this.fixture.sandbox
    await this.dataplane.switchTo({
      next: await openDataplaneAt(kind, paths),
      desired: () => this.#services.snapshot,
      retire: (old) => retireAt(old, paths, this.#services.snapshot.rows.values()),
      signal: new AbortController().signal,
    })
  }
}
