/** Causes that nodes report themselves. Pure. */

import { listed } from '../../base/wording.ts'
import type { Cause, NodeRow } from '../../model/cluster-view.ts'
import { timesOf } from './service-health.ts'

type Wording = readonly [kind: Cause['kind'], titleBeforeHosts: string, hint: string]

const LOOK = 'See `navstar status --node HOST`.'

/** By the part that reports; what hurts clients most comes first. */
const WORDINGS: ReadonlyMap<string, Wording> = new Map([
  [
    'tunnel',
    ['node', 'Tunnels to other nodes are broken on', 'Let UDP port 64000 pass between the nodes.'],
  ],
  [
    'backends',
    [
      'clients',
      'Most backends fail for the clients on',
      'Check routes and firewalls on the way from there.',
    ],
  ],
  ['plane', ['kernel', 'The kernel cannot be programmed on', 'See `navstar plan --node HOST`.']],
  ['names', ['dns', 'Names are not answered on', LOOK]],
  [
    'upstream',
    [
      'dns',
      'The upstream DNS servers do not answer',
      'Check these servers. Names of the cluster are still answered.',
    ],
  ],
  ['overlay', ['node', 'Container networks have a problem on', LOOK]],
  [
    'drift',
    [
      'kernel',
      'Another program edits the kernel tables of navstar on',
      'Look for a firewall reload or a configuration run at that time.',
    ],
  ],
  [
    'tasks',
    ['node', 'Tasks cannot be read on', 'The last known tasks stay in use. Check the source.'],
  ],
  [
    'clock',
    [
      'clock',
      'The clock is wrong on',
      'Check NTP there. VIPs are not affected, but logs and TLS are.',
    ],
  ],
  ['state', ['node', 'State cannot be written on', 'Check the disk of the state directory.']],
  [
    'config',
    ['node', 'The newest configuration was refused on', 'Run `navstar config check` there.'],
  ],
])

/** For parts of newer versions. */
const OTHER: Wording = ['node', 'There is a problem on', LOOK]

/** A cause for each part that has a problem on living nodes. */
export function problemCauses(nodes: readonly NodeRow[]): Cause[] {
  const living = nodes.filter(({ state }) => state === 'alive')
  const all = living.flatMap(({ host, problems }) => problems.map((each) => ({ ...each, host })))
  const byWording = Map.groupBy(all, ({ part }) => WORDINGS.get(part) ?? OTHER)
  return [...WORDINGS.values(), OTHER].flatMap((wording) => {
    const problems = byWording.get(wording)
    if (problems === undefined) return []
    const [kind, title, hint] = wording
    const hosts = distinct(problems.map(({ host }) => host))
    const byMessage = [...Map.groupBy(problems, ({ message }) => message)].slice(0, 3)
    return {
      ...{ kind, hosts, services: [], sinceMs: timesOf(problems)[0] },
      title: `${title} ${hostsText(hosts, nodes)}`,
      evidence: byMessage.map(
        ([message, those]) => `${listed(those.map(({ host }) => host))}: ${message}.`,
      ),
      hint: hint.replace('HOST', hosts[0] ?? 'HOST'),
    }
  })
}

/** What some hosts have in common: `host 10.0.0.8`, `all 5 hosts in zone b`, `3 of 40 hosts`. */
export function hostsText(hosts: readonly string[], nodes: readonly NodeRow[]): string {
  if (hosts.length === 1) return `host ${hosts[0]}`
  const meant = new Set(hosts)
  const members = nodes.filter(({ state }) => state !== 'left')
  const zones = distinct(members.filter(({ host }) => meant.has(host)).map(({ zone }) => zone))
  const zone = zones.length === 1 ? zones[0] : undefined
  const total = members.filter((node) => zone === undefined || node.zone === zone).length
  const share = hosts.length === total ? `all ${total}` : `${hosts.length} of ${total}`
  return total === members.length ? `${share} hosts` : `${share} hosts in zone ${zone}`
}

/** Each value once. */
export function distinct<T>(values: readonly T[]): T[] {
  return [...new Set(values)]
}
