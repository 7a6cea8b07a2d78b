/** Reads the backends of the VIP `web` from the API behind `navstar services show web`. */

import type { VipBackendView, VipDetailsView } from '../../../src/api/routes/vips.ts'
import { execCommand } from '../../../src/base/exec.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'

const PATH = '/v1/navstar/vips/show?name=web'

/** Returns the IPv4 and IPv6 backends. */
export async function shownBackends(host: ClusterHost): Promise<readonly VipBackendView[]> {
  return backendsIn(await host.waitFor(PATH))
}

/** Waits until every backend satisfies the predicate. */
export async function untilShown(
  host: ClusterHost,
  isWanted: (backend: VipBackendView) => boolean,
): Promise<void> {
  await host.waitFor(PATH, (text) => backendsIn(text).every(isWanted))
}

function backendsIn(text: string): readonly VipBackendView[] {
  return (JSON.parse(text) as VipDetailsView).vips.flatMap(({ backends }) => backends)
}

/** Sets the link state of a container's bridge port. Containers are numbered from 1. */
export async function setContainerLink(
  { sandbox }: ClusterHost,
  container: number,
  state: 'up' | 'down',
): Promise<void> {
  await execCommand('ip', ['-n', sandbox.namespace, 'link', 'set', `c0v${container}`, state])
}
