/**
 * Writes and removes navstar's two policies in firewalld, both at run time and permanently, so that
 * they survive reloads and reboots without the daemon (ADR 41).
 *
 * **Source:** firewalld.policies(5)
 */
import { existsSync } from 'node:fs'
import { readFile, rm } from 'node:fs/promises'
import * as v from 'valibot'
import { NavstarError } from '../../base/errors.ts'
import type { OwnedKernelObjectIterable } from '../../kernel/owned.ts'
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

/** Puts the policies after the operator's zones and policies, just before the default verdict. */
const PRIORITY = 29_999

/** The rich rules of each policy. */
export interface PolicyRules {
  readonly forward: readonly string[]
  readonly input: readonly string[]
  /** While this is false, rules are added but not removed. */
  readonly isComplete: boolean
}

export const POLICY_RULES_SCHEMA: v.GenericSchema<PolicyRules> = v.object({
  forward: v.array(v.string()),
  input: v.array(v.string()),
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
  if (POLICIES.some(({ name }) => !loaded.includes(name))) await reloadKeepingRuntime()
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

/** Lists the files in which firewalld has saved the policies, with its backups of them. */
export function listPolicyFiles(): readonly string[] {
  const paths = POLICIES.map(({ name }) => `/etc/firewalld/policies/${name}.xml`)
  return paths.flatMap((path) => [path, `${path}.old`]).filter((path) => existsSync(path))
}

/** Finds the policies for `navstar host reset`, also while firewalld is stopped. */
export async function* findPolicies(): OwnedKernelObjectIterable {
  const paths = listPolicyFiles()
  if (paths.length === 0) return
  const name = `policies ${POLICIES.map((policy) => policy.name).join(' and ')} of firewalld`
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
