/** A poller and a fake Mesos agent, on a virtual clock. */
import { Registry } from 'prom-client'
import { onTestFinished } from 'vitest'
import { NavstarError } from '../../../src/base/errors.ts'
import { type LogFields, silentLog } from '../../../src/base/log.ts'
import { seededRandom } from '../../../src/base/random.ts'
import { MESOS_DEFAULTS, type MesosOptions } from '../../../src/discovery/config.ts'
import { AgentPoller } from '../../../src/discovery/mesos/agent/poller.ts'
import type { AgentCaller, MesosResponse } from '../../../src/discovery/mesos/client.ts'
import type { Ip } from '../../../src/model/ip.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { AGENT_IP, stateOf } from './fixtures.ts'

/** A fake agent whose responses the test sets. It records the time of each poll. */
class ScriptedAgent {
  readonly clock: VirtualClock = new VirtualClock()
  readonly askedAtMs: number[] = []
  readonly calls: string[] = []
  hostname = '10.0.0.1'
  /** Undefined simulates an agent that has not registered. */
  agentId: string | undefined = 'a-S1'
  state: string | NavstarError = stateOf()
  /** The delay before each response or failure. */
  answerMs = 0

  async call(type: Parameters<AgentCaller>[0]): Promise<MesosResponse> {
    this.calls.push(type)
    if (type === 'GET_STATE') this.askedAtMs.push(this.clock.nowMs())
    const { signal } = new AbortController()
    if (this.answerMs > 0) await this.clock.sleep(this.answerMs, { signal })
    if (this.state instanceof NavstarError) throw this.state
    return answerOf(type === 'GET_STATE' ? this.state : agentOf(this.hostname, this.agentId))
  }

  get waitsMs(): readonly number[] {
    return this.askedAtMs.slice(1).map((at, index) => at - (this.askedAtMs[index] ?? 0))
  }
}

function answerOf(text: string): MesosResponse {
  return {
    status: 200,
    location: undefined,
    contentType: 'application/json',
    contentEncoding: 'identity',
    excerpt: '',
    body: Buffer.from(text),
  }
}

function agentOf(hostname: string, value: string | undefined): string {
  const agent_info = { hostname, ...(value === undefined ? {} : { id: { value } }) }
  return JSON.stringify({ type: 'GET_AGENT', get_agent: { agent_info } })
}

/** Creates the error of an agent that does not respond. */
export function unreachable(
  code: 'MESOS_UNREACHABLE' | 'MESOS_UNAVAILABLE' = 'MESOS_UNREACHABLE',
): NavstarError {
  return new NavstarError(code, { attempt: 'test' })
}

/** A poller with its fake agent, metrics and log lines. */
export interface PolledAgent {
  readonly agent: ScriptedAgent
  readonly poller: AgentPoller
  readonly registry: Registry
  readonly lines: readonly { readonly message: string; readonly fields: LogFields }[]
  readonly poll: () => Promise<void>
  /** Polls until the test ends, and returns a function that stops earlier. */
  readonly start: () => () => Promise<void>
}

/** Creates a poller without starting it. */
export function setUp(options: Partial<MesosOptions> = { agentIp: AGENT_IP }): PolledAgent {
  const agent = new ScriptedAgent()
  const registry = new Registry()
  const lines: { readonly message: string; readonly fields: LogFields }[] = []
  const note = (message: string, fields: LogFields = {}) => void lines.push({ message, fields })
  const ctx = {
    clock: agent.clock,
    random: seededRandom(7),
    log: { ...silentLog, child: () => ({ ...silentLog, warn: note, info: note }) },
    registry,
  }
  const poller = new AgentPoller(
    ctx,
    { ...MESOS_DEFAULTS, ...options },
    { call: (type) => agent.call(type), readAddresses: () => new Set([agent.hostname as Ip]) },
  )
  const abort = new AbortController()
  const start = () => {
    const run = poller.run(abort.signal).catch(() => undefined)
    const stop = async () => {
      abort.abort()
      await run
    }
    onTestFinished(stop)
    return stop
  }
  return { agent, poller, registry, lines, poll: () => poller.poll(abort.signal), start }
}
