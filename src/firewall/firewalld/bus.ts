/**
 * Calls firewalld over D-Bus. `busctl` takes milliseconds where `firewall-cmd` takes half a second,
 * and it can replace all settings of a policy in one call.
 *
 * **Source:** firewalld.dbus(5), busctl(1)
 */
import { isDeepStrictEqual } from 'node:util'
import { execCommand } from '../../base/exec.ts'

const SERVICE = 'org.fedoraproject.FirewallD1'
const ROOT_PATH = '/org/fedoraproject/FirewallD1'
export const CONFIG_PATH: string = `${ROOT_PATH}/config`

type Scalar = string | number | boolean
/** A value with its D-Bus signature. An inner array is a struct. */
interface Variant {
  readonly type: string
  readonly data: Scalar | readonly (string | readonly string[])[]
}
/** The settings of a zone, policy or service. firewalld omits empty lists. */
export type Settings = Readonly<Record<string, Variant>>

/**
 * Calls a method such as `zone.getZones`, and never starts firewalld.
 *
 * @param args the signature, then the values. An array starts with its length.
 * @throws Error with firewalld's message
 */
export async function call<T>(
  method: string,
  args: readonly Scalar[] = [],
  path: string = ROOT_PATH,
): Promise<T> {
  const member = `${SERVICE}.${method}`.split(/\.(?=\w+$)/)
  const flags = ['--json=short', '--auto-start=no', '--', 'call', SERVICE, path]
  const reply = await execCommand('busctl', [...flags, ...member, ...args.map(String)]).catch(
    ({ message }: Error) => {
      throw new Error(`${method}: ${message.replace(/^.*: exit \d+: /s, '')}`)
    },
  )
  return JSON.parse(reply || '{}').data?.[0]
}

/** Returns the arguments for the signature `a{sv}`. */
export function encodeSettings(settings: Settings): readonly Scalar[] {
  const entries = Object.entries(settings).map(([key, { type, data }]) =>
    typeof data === 'object' ? [key, type, data.length, ...data.flat()] : [key, type, data],
  )
  return [entries.length, ...entries.flat()]
}

/** Returns a list of the settings. The fields of a struct are joined, as in `80/tcp`. */
export function listOf(settings: Settings, key: string): readonly string[] {
  const data = settings[key]?.data
  return typeof data === 'object' ? data.map((each) => [each].flat().join('/')) : []
}

export function isRunning(): Promise<boolean> {
  return call('getDefaultZone').then(
    () => true,
    () => false,
  )
}

type Restore = () => Promise<unknown>

const SETTINGS_METHODS = [
  { list: 'zone.getZones', get: 'zone.getZoneSettings2', set: 'zone.setZoneSettings2' },
  { list: 'policy.getPolicies', get: 'policy.getPolicySettings', set: 'policy.setPolicySettings' },
] as const

/**
 * Reloads firewalld, which is the only way to add or delete a policy. A reload discards what the
 * operator, Podman or fail2ban have set without `--permanent`, so those settings are applied again.
 */
export async function reloadKeepingRuntime(): Promise<void> {
  const saving = [saveIpSets(), ...SETTINGS_METHODS.map(saveSettings), saveDirectRules()]
  const steps = (await Promise.all(saving)).flat()
  await call('reload')
  const errors: unknown[] = []
  for (const restore of steps) await restore().catch((error) => errors.push(error))
  // The permanent configuration may have the same setting, or may no longer have the object.
  const expected = /ALREADY_(ENABLED|SET)|INVALID_(ZONE|POLICY|IPSET)|IPSET_WITH_TIMEOUT/
  const failure = errors.find((error) => !expected.test(String(error)))
  if (failure !== undefined) throw failure
}

async function saveSettings({ list, get, set }: (typeof SETTINGS_METHODS)[number]) {
  const steps: Restore[] = []
  for (const name of await call<string[]>(list)) {
    const before = await call<Settings>(get, ['s', name])
    // These two methods also take the link or source out of its permanent zone.
    for (const link of listOf(before, 'interfaces'))
      steps.unshift(() => call('zone.changeZoneOfInterface', ['ss', name, link]))
    for (const source of listOf(before, 'sources'))
      steps.unshift(() => call('zone.changeZoneOfSource', ['ss', name, source]))
    steps.push(async () => {
      const after = await call<Settings>(get, ['s', name])
      // Only lists and switches can be changed at run time.
      const lost = Object.entries({ ...after, ...before })
        .filter(([key, { type }]) => /^[ab]/.test(type) && key !== 'interfaces')
        .filter(([key]) => !isDeepStrictEqual(before[key], after[key]))
        .map(([key, { type }]) => [key, before[key] ?? { type, data: [] }] as const)
      if (lost.length > 0)
        await call(set, ['sa{sv}', name, ...encodeSettings(Object.fromEntries(lost))])
    })
  }
  return steps
}

async function saveIpSets(): Promise<Restore[]> {
  const read = (name: string) => call<string[]>('ipset.getEntries', ['s', name])
  const saving = (await call<string[]>('ipset.getIPSets')).map(async (name) => {
    const entries = await read(name).catch((error: unknown) => {
      if (!String(error).includes('NOT_APPLIED')) throw error
    })
    return async () => {
      if (entries === undefined) return
      const before = new Set(entries)
      const after = new Set(await read(name))
      for (const entry of before.difference(after))
        await call('ipset.addEntry', ['ss', name, entry])
      for (const entry of after.difference(before))
        await call('ipset.removeEntry', ['ss', name, entry])
    }
  })
  return Promise.all(saving)
}

async function saveDirectRules(): Promise<Restore[]> {
  const chains = await call<string[][]>('direct.getAllChains')
  const rules = await call<(Scalar | string[])[][]>('direct.getAllRules')
  const encode = (field: Scalar | string[]) =>
    Array.isArray(field) ? [field.length, ...field] : [field]
  return [
    ...chains.map((chain) => () => call('direct.addChain', ['sss', ...chain])),
    ...rules.map((rule) => () => call('direct.addRule', ['sssias', ...rule.flatMap(encode)])),
  ]
}
