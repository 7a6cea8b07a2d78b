/**
 * Writes and removes navstar's two policies and its zone in firewalld, at run time and permanently, so
 * that they survive reloads and reboots without the daemon (ADR 41).
 *
 * **Source:** firewalld.policies(5)
 */
import { existsSync } from 'node:fs'
import { readFile, rm } from 'node:fs/promises'
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import type { OwnedObjects } from '../../kernel/owned.ts'
import {
  CONFIG_PATH,
  call,
  encodeSettings,
  isRunning,
  listOf,
  reloadKeepingRuntime,
  type Settings,
} from './bus.ts'

export const POLICIES = [
  { role: 'forward', name: 'navstar-forward', egress: 'ANY' },
  { role: 'input', name: 'navstar-input', egress: 'HOST' },
] as const

const ZONE = 'navstar'

/** Puts the policies and the zone after those of the operator and Docker, just before the defaults. */
const PRIORITY = 29_999

/** The rich rules of each policy. */
export interface PolicyRules {
  readonly forward: readonly string[]
  readonly input: readonly string[]
  /** The subnets of this host's overlay bridges, which form the zone. */
  readonly subnets: readonly string[]
  /** While this is false, rules are added but not removed. */
  readonly isComplete: boolean
}

export const POLICY_RULES_SCHEMA: v.GenericSchema<PolicyRules> = v.object({
  forward: v.array(v.string()),
  input: v.array(v.string()),
  subnets: v.array(v.string()),
  isComplete: v.boolean(),
})

/** Recognises firewalld 0.9 or later by the chains of its table, whether or not it owns that table. */
export function supportsPolicies(chains: Iterable<string>): boolean {
  return [...chains].some((chain) => chain.startsWith('filter_FORWARD_POLICIES'))
}

/** Changes only what differs. @throws Error if firewalld refuses or does not answer */
export async function writePolicies(wanted: PolicyRules): Promise<void> {
  const saved = await call<string[]>('config.getPolicyNames', [], CONFIG_PATH)
  const loaded = await call<string[]>('policy.getPolicies')
  for (const { role, name, egress } of POLICIES) {
    if (!saved.includes(name)) await createPolicy(name, egress)
    const path = await call<string>('config.getPolicyByName', ['s', name], CONFIG_PATH)
    const old = listOf(await call<Settings>('config.policy.getSettings', [], path), 'rich_rules')
    const rules = new Set([...wanted[role], ...(wanted.isComplete ? [] : old)])
    const change = encodeSettings({ ...zonesOf(egress), rich_rules: toList([...rules]) })
    if (rules.symmetricDifference(new Set(old)).size > 0)
      await call('config.policy.update', ['a{sv}', ...change], path)
    if (loaded.includes(name)) await call('policy.setPolicySettings', ['sa{sv}', name, ...change])
  }
  const isZoneLoaded = await writeZone(wanted)
  if (!isZoneLoaded || POLICIES.some(({ name }) => !loaded.includes(name)))
    await reloadKeepingRuntime()
}

/**
 * firewalld 2 applies no policy between two links that are both in the default zone by omission, so
 * the containers need a zone. Earlier versions need none, and have no priorities for zones.
 *
 * @returns false if the zone takes effect only after a reload
 */
async function writeZone({ subnets, isComplete }: PolicyRules): Promise<boolean> {
  const ofDefault = await call<Settings>('zone.getZoneSettings2', [
    's',
    await call<string>('getDefaultZone'),
  ])
  if (!('ingress_priority' in ofDefault)) return true
  if (!(await call<string[]>('config.getZoneNames', [], CONFIG_PATH)).includes(ZONE)) {
    const priority = { type: 'i', data: PRIORITY }
    const settings = encodeSettings({ ingress_priority: priority, egress_priority: priority })
    await call('config.addZone2', ['sa{sv}', ZONE, ...settings], CONFIG_PATH)
  }
  const path = await call<string>('config.getZoneByName', ['s', ZONE], CONFIG_PATH)
  const old = await call<string[]>('config.zone.getSources', [], path)
  const sources = new Set([...subnets, ...(isComplete ? [] : old)])
  for (const source of sources) {
    const saved = await call<string>('config.getZoneOfSource', ['s', source], CONFIG_PATH)
    const current = await call<string>('zone.getZoneOfSource', ['s', source])
    if ([saved, current].some((zone) => zone !== '' && zone !== ZONE)) sources.delete(source)
  }
  const change = encodeSettings({ sources: toList([...sources]) })
  if (sources.symmetricDifference(new Set(old)).size > 0)
    await call('config.zone.update2', ['a{sv}', ...change], path)
  if (!(await call<string[]>('zone.getZones')).includes(ZONE)) return false
  await call('zone.setZoneSettings2', ['sa{sv}', ZONE, ...change])
  return true
}

function createPolicy(name: string, egress: string): Promise<void> {
  const settings = encodeSettings({
    description: { type: 's', data: 'Written by navstar, which overwrites changes.' },
    target: { type: 's', data: 'CONTINUE' },
    priority: { type: 'i', data: PRIORITY },
    ...zonesOf(egress),
  })
  return call('config.addPolicy', ['sa{sv}', name, ...settings], CONFIG_PATH)
}

function zonesOf(egress: string): Settings {
  return { ingress_zones: toList(['ANY']), egress_zones: toList([egress]) }
}

function toList(data: readonly string[]) {
  return { type: 'as', data }
}

/** Lists the files in which firewalld has saved the policies and the zone, with its backups. */
export function listPolicyFiles(): readonly string[] {
  const names = [...POLICIES.map(({ name }) => `policies/${name}`), `zones/${ZONE}`]
  const paths = names.map((name) => `/etc/firewalld/${name}.xml`)
  return paths.flatMap((path) => [path, `${path}.old`]).filter((path) => existsSync(path))
}

/** Finds the policies for `navstar host reset`, also while firewalld is stopped. */
export async function* findPolicies(): OwnedObjects {
  const paths = listPolicyFiles()
  if (paths.length === 0) return
  const name = 'navstar’s policies and zone in firewalld'
  yield {
    name,
    read: () => Promise.all(paths.map((path) => readFile(path, 'utf8'))),
    remove: async () => {
      try {
        for (const path of paths) await rm(path)
        if (await isRunning()) await reloadKeepingRuntime()
      } catch (cause) {
        throw new NavstarError('FIREWALL_REFUSED', { attempt: `remove ${name}`, cause })
      }
    },
  }
}
