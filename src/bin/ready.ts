import { Resolver } from 'node:dns/promises'
import { tryConnect } from '../base/connect.ts'
import { messageOf } from '../base/error.ts'
import type { ReadinessView } from '../daemon/readiness.ts'
import type { StatusView } from '../daemon/resources.ts'
import type { VipsView, VipView } from '../daemon/vip-resources.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { askDaemon, type Command, columns, type Given } from './command.ts'
import { READING_FLAGS, show } from './reading.ts'

/** `navstar ready`: whether this node serves, tried as a client would. */
export const readyCommand: Command = {
  name: 'ready',
  summary: 'Test this node as a client: connect to a VIP, resolve a name',
  description: [
    'Prints one line per check: the /readyz checks, then task sources, cluster, a VIP and a name, if any.',
    'Exits with 1 if one fails. An upgrade is rolled back if a check that passed before it now fails.',
  ].join('\n'),
  flags: READING_FLAGS,
  run,
}

/** `packaging/install` of other versions reads the lines `ok NAME`: names must stay. */
interface Check {
  readonly name: string
  readonly isOk: boolean
  readonly detail?: string
}

/** One that answers is enough: a broken service says nothing about this node. */
const TRIED_VIPS = 8
const TIMEOUT_MS = 1000

async function run(given: Given): Promise<number> {
  const cells = ({ isOk, name, detail = '' }: Check) => [isOk ? 'ok' : 'failed', name, detail]
  return show(given, {
    ask: () => runChecks(given),
    textOf: (checks) => columns(checks.map(cells)).join('\n'),
    isWell: (checks) => checks.every(({ isOk }) => isOk),
  })
}

async function runChecks(given: Given): Promise<readonly Check[]> {
  const [parts, { dns, gossip, mesos, sources }, { vips }] = await Promise.all([
    askDaemon<ReadinessView>(given, 'ready'),
    askDaemon<StatusView>(given, 'status'),
    askDaemon<VipsView>(given, 'vips'),
  ])
  return [
    { name: 'daemon', isOk: true },
    ...Object.entries(parts).map(([name, isOk]) => ({ name, isOk })),
    ...[...mesos.sources, ...sources]
      .filter(({ state }) => state !== 'absent')
      .map(({ source, state, from }) => ({
        name: source,
        isOk: state === 'current',
        detail: from,
      })),
    ...clusterCheck(gossip),
    ...(await vipCheck(vips)),
    ...(await nameCheck(dns, vips.find(({ name }) => name)?.name ?? 'ready.spartan')),
  ]
}

function clusterCheck({ members: { alive }, isIsolated }: StatusView['gossip']): Check[] {
  if (alive <= 1 && !isIsolated) return []
  return [{ name: 'cluster', isOk: !isIsolated, detail: `${alive} nodes alive` }]
}

async function vipCheck(vips: readonly VipView[]): Promise<Check[]> {
  const tried = vips
    .filter(
      ({ protocol, backends }) => protocol === 'tcp' && backends.some((one) => one.weight > 0),
    )
    .slice(0, TRIED_VIPS)
  let last: Check[] = []
  for (const { name, address } of tried) {
    const endpoint = parseEndpoint(address)
    const result = endpoint && (await tryConnect(endpoint, TIMEOUT_MS))
    last = [{ name: 'vip', isOk: result === 'connected', detail: `${name ?? address}: ${result}` }]
    if (result === 'connected') break
  }
  return last
}

async function nameCheck({ addresses }: StatusView['dns'], asked: string): Promise<Check[]> {
  if (addresses.length === 0) return []
  const resolver = new Resolver({ timeout: TIMEOUT_MS, tries: 2 })
  const listening = addresses.filter(({ state }) => state === 'listening')
  resolver.setServers(listening.map(({ address }) => address))
  try {
    const [address] = await resolver.resolve4(asked).catch(() => resolver.resolve6(asked))
    return [{ name: 'name', isOk: true, detail: `${asked}: ${address}` }]
  } catch (error) {
    return [{ name: 'name', isOk: false, detail: messageOf(error) }]
  }
}
