import type { SkippedObject } from '../../../src/discovery/mesos/agent/skipped.ts'
import { type TaskContext, tryParseTask } from '../../../src/discovery/mesos/agent/task.ts'
import type { JsonObject } from '../../../src/discovery/mesos/json.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { ReportedPort, ReportedTask } from '../../../src/model/task.ts'

/** The agent address that most tests use. */
export const AGENT_IP = '10.0.0.1' as Ip

/** Builds a Mesos ReportedTask message with the given fields overridden. */
export function taskMessage(fields: JsonObject = {}): JsonObject {
  return {
    name: 'web',
    task_id: { value: 'web.1' },
    framework_id: { value: 'f-0001' },
    state: 'TASK_RUNNING',
    statuses: [statusMessage()],
    ...fields,
  }
}

/** Builds a TaskStatus message, by default TASK_RUNNING with the address 9.0.0.5. */
export function statusMessage(
  fields: JsonObject = {},
  addresses: readonly string[] = ['9.0.0.5'],
): JsonObject {
  const ip_addresses = addresses.map((ip_address) => ({ protocol: 'IPv4', ip_address }))
  return {
    state: 'TASK_RUNNING',
    timestamp: 10,
    container_status: { network_infos: [{ ip_addresses }] },
    ...fields,
  }
}

/** Builds a GET_STATE response with these tasks of the framework `marathon`. */
export function stateOf(...tasks: readonly unknown[]): string {
  const framework_info = { name: 'marathon', id: { value: 'f-0001' } }
  const get_frameworks = { frameworks: [{ framework_info }] }
  const get_state = { get_tasks: { launched_tasks: tasks }, get_frameworks }
  return JSON.stringify({ type: 'GET_STATE', get_state })
}

/** Parses one ReportedTask message, and returns the task and the skipped objects. */
export function read(
  message: unknown,
  agent: Partial<TaskContext> = {},
): {
  task: ReportedTask | undefined
  skipped: readonly SkippedObject[]
} {
  const skipped: SkippedObject[] = []
  const frameworks = new Map([['f-0001', { name: 'marathon' }]])
  return {
    task: tryParseTask(message, { nodeIp: AGENT_IP, frameworks, ...agent }, skipped),
    skipped,
  }
}

/** Formats a task port, e.g. `tcp 80 host 31000 http /web:80`. */
export function portText({ protocol, port, hostPort, name, vips }: ReportedPort): string {
  const fields = [protocol, port, hostPort && `host ${hostPort}`, name, ...vips]
  return fields.filter(Boolean).join(' ')
}

/** Encodes records as a RecordIO stream. */
export function frame(records: readonly Uint8Array[]): Buffer {
  return Buffer.concat(records.flatMap((each) => [Buffer.from(`${each.length}\n`), each]))
}
