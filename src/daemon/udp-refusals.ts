/** Watches this node's UDP backends for refused datagrams, and describes them as a problem of the node. */
import type { DaemonComponents } from '../api/components.ts'
import { toLocalWorkloads } from '../api/routes/connect.ts'
import type { DaemonContext } from '../base/context.ts'
import { formatList } from '../base/text.ts'
import { UdpRefusalWatcher } from '../connect/connect.ts'
import { serviceIdOfBackend } from '../monitor/monitor.ts'

/** Returns a function that reads the current problem. `onChange` is called when it has changed. */
export function watchUdpRefusals(
  { clock, scope }: DaemonContext,
  components: DaemonComponents,
  onChange: () => void,
): () => string | undefined {
  const watcher = new UdpRefusalWatcher(clock, toLocalWorkloads(components))
  scope.defer(components.l4lb.localBackends.onChange(() => watcher.refresh()))
  scope.run((signal) => watcher.run(onChange, signal))
  return () => {
    const services = [...new Set(watcher.refusing.map(serviceIdOfBackend))]
    return services.length === 0
      ? undefined
      : `datagrams for ${formatList(services)} reach a closed port`
  }
}
