/** Watches this node's UDP backends for refused datagrams, and describes them as a problem of the node. */
import type { Components } from '../api/components.ts'
import { toWorkloads } from '../api/routes/connect.ts'
import type { DaemonContext } from '../base/context.ts'
import { formatList } from '../base/text.ts'
import { RefusalWatcher } from '../connect/connect.ts'
import { serviceIdOfBackend } from '../monitor/monitor.ts'

export function watchUdpRefusals(
  { clock, scope, health }: DaemonContext,
  components: Components,
): void {
  const watcher = new RefusalWatcher(clock, toWorkloads(components))
  scope.defer(components.l4lb.localBackends.onChange(() => watcher.refresh()))
  scope.run((signal) => watcher.run(() => health.notify(), signal))
  health.watch('UDP_PORT_CLOSED', () => {
    const services = [...new Set(watcher.refusing.map(serviceIdOfBackend))]
    return services.length > 0 && `datagrams for ${formatList(services)} reach a closed port`
  })
}
