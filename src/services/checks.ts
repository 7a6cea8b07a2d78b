/** Health checks of the backends in a services file. */
import { tryConnect } from '../base/connect.ts'
import { messageOf } from '../base/error.ts'
import { http } from '../base/http.ts'
import type { Log } from '../base/log.ts'
import { type HostTask, taskKeyOf } from '../model/task.ts'
import { formatEndpoint } from '../model/vip.ts'
import type { ListedBackend } from './file.ts'

const FRAMEWORK = 'services'
const TIMEOUT_MS = 2000
const MAX_IN_FLIGHT = 128
/** A healthy backend is unhealthy after so many failures in a row; a new one after the first. */
const MAX_FAILURES = 2

/** Turns listed backends into tasks, round by round. */
export class HealthChecks {
  readonly #log: Log
  /** Failures in a row, by task id. */
  #failures: ReadonlyMap<string, number> = new Map()

  constructor(log: Log) {
    this.#log = log
  }

  /** Checks each backend once. @returns a task for each */
  async round(backends: readonly ListedBackend[], signal: AbortSignal): Promise<HostTask[]> {
    const failures = new Map<string, number>()
    const waiting = backends.values()
    const work = async () => {
      for (const backend of waiting) {
        signal.throwIfAborted()
        const id = idOf(backend)
        const cause = await whyFailing(backend)
        const count = cause === undefined ? 0 : (this.#failures.get(id) ?? MAX_FAILURES - 1) + 1
        if (count === MAX_FAILURES)
          this.#log.warn('a backend fails its health check', { task: id, cause })
        failures.set(id, count)
      }
    }
    await Promise.all(backends.slice(0, MAX_IN_FLIGHT).map(work))
    this.#failures = failures
    return backends.map((each) => taskOf(each, (failures.get(idOf(each)) ?? 0) < MAX_FAILURES))
  }
}

/** Statuses from 200 to 399 pass, as in Mesos. */
async function whyFailing({ check, address, port }: ListedBackend): Promise<string | undefined> {
  if (check === undefined) return undefined
  if (check.kind === 'tcp') {
    const result = await tryConnect({ address, port }, TIMEOUT_MS)
    return result === 'connected' ? undefined : result
  }
  const signal = AbortSignal.timeout(TIMEOUT_MS)
  return new Promise((resolve) => {
    const request = http.get({ host: address, port, path: check.path, agent: false, signal })
    request.on('error', (error) => resolve(signal.aborted ? 'timeout' : messageOf(error)))
    request.on('close', () => resolve('closed without an answer'))
    request.on('response', ({ statusCode = 0 }) => {
      resolve(statusCode >= 200 && statusCode < 400 ? undefined : `HTTP ${statusCode}`)
      request.destroy()
    })
  })
}

/** E.g. `web:80/tcp@10.0.0.5:8080`: the same on all hosts. */
function idOf(backend: ListedBackend): string {
  return `${backend.name}:${backend.vipPort}/${backend.protocol}@${formatEndpoint(backend)}`
}

function taskOf(backend: ListedBackend, isHealthy: boolean): HostTask {
  const { name, vipPort, protocol, address, port } = backend
  const id = idOf(backend)
  return {
    ...{
      key: taskKeyOf(FRAMEWORK, id),
      id,
      name,
      frameworkId: FRAMEWORK,
      frameworkName: FRAMEWORK,
    },
    ...{ phase: 'running', health: isHealthy ? 'healthy' : 'unhealthy', runtime: 'unknown' },
    addresses: [address],
    ports: [{ protocol, port, vips: [`/${name}:${vipPort}`] }],
  }
}
