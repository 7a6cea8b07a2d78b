/**
 * Tests a connection from any client in the cluster, and diagnoses its failure (ADR 36). The node that
 * runs the client does the work, so a request for a client elsewhere is sent there by RPC.
 */
import * as v from 'valibot'
import { NavstarError } from '../base/errors.ts'
import { CONNECT_STEPS, type ConnectReport, type ConnectRequest } from '../model/connect-view.ts'
import { findLocalBackend, findUnresolvedBackend } from './absent-service.ts'
import type { ConnectInputs } from './inputs.ts'
import { destinationSchema, type Inspection, inspectBackend } from './inspection.ts'
import { type Client, findClient, HOST_NAMESPACE } from './namespaces.ts'
import { parseTarget } from './target.ts'
import { RefusalWatcher } from './udp-refusals.ts'
import { testConnection } from './walk.ts'

export type { ConnectInputs, PolicyVerdict } from './inputs.ts'
export { RefusalWatcher }

/** Each test starts up to 100 short-lived threads. Readers have a limit of their own, so that they cannot lock out operators. */
const MAX_CONCURRENT = { operator: 4, reader: 2, inspection: 64 }

const textSchema = v.pipe(v.string(), v.maxLength(2000))
const requestSchema = v.object({
  target: textSchema,
  from: v.optional(v.pipe(textSchema, v.nonEmpty())),
})
const reportSchema = v.object({
  isSuccess: v.boolean(),
  steps: v.pipe(
    v.array(
      v.object({
        kind: v.fallback(v.picklist(CONNECT_STEPS), 'connect'),
        state: v.fallback(v.picklist(['ok', 'warning', 'failed']), 'warning'),
        text: textSchema,
        durationMs: v.number(),
      }),
    ),
    v.maxLength(200),
  ),
  causes: v.pipe(
    v.array(
      v.object({ code: textSchema, isWarning: v.boolean(), message: textSchema, fix: textSchema }),
    ),
    v.maxLength(100),
  ),
})

/** @throws NavstarError `ADMIN_REQUEST_INVALID` */
function parse<Schema extends v.GenericSchema>(
  schema: Schema,
  json: unknown,
): v.InferOutput<Schema> {
  const result = v.safeParse(schema, json)
  if (result.success) return result.output
  const [issue] = result.issues
  const cause = `${v.getDotPath(issue) ?? 'the request'} is invalid`
  throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'test a connection', cause })
}

/** Validates a request, including its target. @throws NavstarError `ADMIN_REQUEST_INVALID` */
export function parseConnectRequest(json: unknown): ConnectRequest {
  const request = parse(requestSchema, json)
  parseTarget(request.target)
  return request
}

/** Validates the report of another node. @throws NavstarError `ADMIN_REQUEST_INVALID` */
export function parseConnectReport(json: unknown): ConnectReport {
  return parse(reportSchema, json)
}

/** Runs the tests whose client is on this node, and examines this node's backends for other nodes. */
export class ConnectionTester {
  readonly #inputs: ConnectInputs
  readonly #running = { operator: 0, reader: 0, inspection: 0 }

  constructor(inputs: ConnectInputs) {
    this.#inputs = inputs
  }

  async hasClient(name: string): Promise<boolean> {
    return this.#limit(
      'inspection',
      async () => (await findClient(this.#inputs.local, name)) !== undefined,
    )
  }

  /**
   * @param role a `reader` may test only services, because the probes have the daemon's privileges
   * @throws NavstarError `TASK_UNKNOWN`, `ADMIN_TOKEN_NEEDED`, `ADMIN_REQUEST_INVALID`, `ADMIN_BUSY`
   */
  test({ target, from }: ConnectRequest, role: 'operator' | 'reader'): Promise<ConnectReport> {
    const { local } = this.#inputs
    const host: Client = {
      kind: 'host',
      name: local.nodeIp() ?? 'localhost',
      namespace: HOST_NAMESPACE,
    }
    return this.#limit(role, async () => {
      const client = from === undefined ? host : await findClient(local, from)
      if (client === undefined)
        throw new NavstarError('TASK_UNKNOWN', { attempt: `find client '${from}'` })
      const options = { target: parseTarget(target), mayLeaveServices: role === 'operator' }
      return testConnection(this.#inputs, client, options)
    })
  }

  /** Handles a request of kind `inspect-backend`. */
  inspect(request: unknown): Promise<Inspection | undefined> {
    return this.#limit('inspection', () =>
      inspectBackend(this.#inputs, parse(destinationSchema, request)),
    )
  }

  /** Handles a request of kind `find-local-backend`. */
  findLocalBackend(name: string): ReturnType<typeof findLocalBackend> {
    return findLocalBackend(this.#inputs.local, name)
  }

  /** Handles a request of kind `find-unresolved-backend`. */
  findUnresolvedBackend(name: string): ReturnType<typeof findUnresolvedBackend> {
    return findUnresolvedBackend(this.#inputs.local, name)
  }

  async #limit<Result>(
    kind: keyof typeof MAX_CONCURRENT,
    work: () => Promise<Result>,
  ): Promise<Result> {
    if (this.#running[kind] >= MAX_CONCURRENT[kind]) {
      const message = 'This node is already running as many connection tests as it may'
      throw new NavstarError('ADMIN_BUSY', {
        attempt: 'test a connection',
        message,
        hint: 'Try again in a few seconds.',
      })
    }
    this.#running[kind]++
    try {
      return await work()
    } finally {
      this.#running[kind]--
    }
  }
}
