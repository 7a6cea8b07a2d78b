/**
 * Explains a name that is spelt correctly, but is missing from this node's services. Either the
 * service has lost its last task, or its only backends are not published to other hosts, or have
 * host names that do not resolve.
 */
import * as v from 'valibot'
import { formatList } from '../base/text.ts'
import type { UnresolvedBackend } from '../model/task.ts'
import type { ConnectInputs, LocalWorkloads } from './inputs.ts'
import type { Finding } from './report.ts'

const textSchema = v.pipe(v.string(), v.maxLength(300))
/** The answer to a request of kind `find-local-backend`. */
const localBackendSchema = v.object({ task: textSchema, port: v.number() })

/** The answer to a request of kind `find-unresolved-backend`. */
const unresolvedSchema = v.object({
  vip: textSchema,
  hostName: textSchema,
  reason: textSchema,
  hasAddresses: v.boolean(),
})

/** Removes the last label of a VIP's name: `web.marathon` becomes `web`. */
export function withoutFramework(vip: string): string {
  return vip.slice(0, vip.lastIndexOf('.'))
}

function denotes(name: string, vip: string): boolean {
  return name === vip || (/[a-z]/.test(vip) && name === withoutFramework(vip))
}

/** Returns the cause for a service whose tasks have all ended. */
export function describeEndedTasks(id: string, tasks: readonly string[]): Finding {
  const last =
    tasks.length === 0
      ? ''
      : ` Its last ${tasks.length > 1 ? 'tasks were' : 'task was'} ${formatList(tasks)}.`
  return {
    code: 'no-backend',
    message: `${id} is down: all of its tasks have ended.${last}`,
    fix: `Read the logs of those tasks, and start them again. History: navstar services show ${id}`,
  }
}

/** @param name a VIP's literal address, or its name without the zone */
export function diagnoseLostService(inputs: ConnectInputs, name: string): Finding | undefined {
  const [id, lost] =
    [...inputs.lostServices()].findLast(([each]) =>
      denotes(name, each.replace(/^\[|\]?:\d+(?:\/\w+)?$/g, '')),
    ) ?? []
  if (id === undefined || lost === undefined) return undefined
  // A service that no client calls is not listed, so `services show` would not know it.
  const fix = 'Read the logs of those tasks, and start them again.'
  return { ...describeEndedTasks(id, lost.tasks), fix }
}

/** Finds a backend of the named VIP that only this node can reach. */
export function findLocalBackend(
  local: LocalWorkloads,
  name: string,
): v.InferOutput<typeof localBackendSchema> | null {
  const record = [...local.backends()].find(
    ({ isHostLocal, vip }) => isHostLocal && vip.kind === 'named' && denotes(name, vip.name),
  )
  if (record === undefined) return null
  const task = [...local.tasks()].find(({ key }) => key === record.taskKey)
  return { task: task?.name ?? record.taskKey, port: record.port }
}

/** Finds a backend of the named VIP in this node's services file whose host name does not resolve. */
export function findUnresolvedBackend(
  local: LocalWorkloads,
  name: string,
): UnresolvedBackend | null {
  return local.unresolvedBackends().find(({ vip }) => denotes(name, vip)) ?? null
}

/** Asks all nodes for such a backend. @param name without the zone */
export async function diagnoseUnresolvedBackend(
  inputs: ConnectInputs,
  name: string,
): Promise<Finding | undefined> {
  let finding: Finding | undefined
  await inputs.askAll({ kind: 'find-unresolved-backend', name }, (host, answer) => {
    if (!v.is(unresolvedSchema, answer)) return false
    const { vip, hostName, reason, hasAddresses } = answer
    const effect = hasAddresses ? ' Its last known addresses stay in use.' : ''
    finding = {
      code: 'backend-name',
      message: `The services file of host ${host} lists the backend ${hostName} for ${vip}, which does not resolve there: ${reason}.${effect}`,
      fix: 'Correct the host name in that file, or create its DNS record. navstar looks it up every 5 seconds.',
    }
    return true
  })
  return finding
}

/** Returns undefined if no node knows a service with that name. @param name without the zone */
export async function diagnoseAbsentService(
  inputs: ConnectInputs,
  name: string,
): Promise<Finding | undefined> {
  let finding: Finding | undefined
  const searching = inputs.askAll({ kind: 'find-local-backend', name }, (host, answer) => {
    if (!v.is(localBackendSchema, answer)) return false
    finding = {
      code: 'unpublished',
      message: `Container ${answer.task} serves ${name} only to its own host, ${host}: it has no overlay address, and its port is not published to other hosts.`,
      fix: `Start it again with --network navstar, or with -p ${answer.port}.`,
    }
    return true
  })
  const [unresolved] = await Promise.all([diagnoseUnresolvedBackend(inputs, name), searching])
  return finding ?? unresolved ?? diagnoseLostService(inputs, name)
}
