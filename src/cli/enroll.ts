/**
 * The steps that `navstar init` and `navstar join` share. They show the planned changes, write the
 * key file and the configuration, make the daemon load them, wait until the node works, and then run
 * `navstar setup`. Every step can be repeated, so the same command finishes an interrupted run.
 */

import { existsSync } from 'node:fs'
import { mkdir, realpath, rm, stat } from 'node:fs/promises'
import { networkInterfaces } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { DAEMON_UNAVAILABLE } from '../api/client.ts'
import type { NetworkDetails, NetworksView } from '../api/routes/networks.ts'
import type { StatusView } from '../api/routes/status-view.ts'
import { systemClock } from '../base/clock.ts'
import { errorMessageOf, fallBack, ignoreError, NavstarError } from '../base/errors.ts'
import { execCommand } from '../base/exec.ts'
import { readOptionalFile, replaceFile } from '../base/files.ts'
import { describeProblem, type Problem } from '../base/health.ts'
import { toHostOptions } from '../config/addresses.ts'
import { addOptionsToFile, formatOptions, type OptionTexts } from '../config/cluster.ts'
import { composeConfig, type DaemonConfig } from '../config/config.ts'
import {
  type ConfigSources,
  collectOptions,
  DEFAULT_CONFIG_PATH,
  readConfigFile,
} from '../config/load.ts'
import { findLockHolder } from '../daemon/state-lock.ts'
import { planTakeover } from '../dns/dns.ts'
import { describeClosedPorts } from '../doctor/node-ports.ts'
import {
  createKeyFile,
  parseKeyFile,
  readCurrentKeys,
  rotatedKeysPathOf,
} from '../gossip/gossip.ts'
import { findRangeConflicts, listOwnRanges, readRangesInUse } from '../host/host.ts'
import { assertNoDcosNet } from '../migration/migration.ts'
import {
  cidrContains,
  findUsedParts,
  NON_UNICAST_RANGES,
  parseCidr,
  type RangeConflict,
} from '../model/cidr.ts'
import { type Ip, isIpv4, isLoopback, parseIp } from '../model/ip.ts'
import {
  type CliFlag,
  CONFIG_FLAGS,
  callDaemonApi,
  type ParsedArgs,
  SETUP_API_OPTIONS,
} from './command.ts'
import { setupCommand } from './commands/setup.ts'
import { canAsk, requireConsent, YES_FLAG } from './confirm.ts'

export const ENROLL_FLAGS: readonly CliFlag[] = [
  { ...YES_FLAG, help: 'Do not ask; without a terminal, the command never asks' },
  { name: 'dry-run', help: 'Show the planned changes, and apply none' },
  ...CONFIG_FLAGS.filter(({ name }) => name === 'ip' || name === 'config'),
]

const POLL_MS = 200
const START_TIMEOUT_MS = 60_000
const READY_TIMEOUT_MS = 20_000

/** A host's configuration before it enters a cluster. */
export interface HostState {
  /** The arguments with which other commands find this host's configuration and daemon. */
  readonly args: ParsedArgs
  readonly configPath: string
  readonly sources: ConfigSources
  readonly config: DaemonConfig
  /** Undefined if the daemon does not answer. */
  readonly status: StatusView | undefined
  /** The cluster that the configuration names, or else the cluster of the running daemon. */
  readonly clusterId: string | undefined
}

/** The changes that put a host into a cluster. */
export interface Enrollment {
  /** The options to add. An option that the host has already set keeps its value, except for its addresses. */
  readonly options: OptionTexts
  /** The address from which the cluster sees this host connect. */
  readonly seenAddress?: Ip | undefined
  /** The content of the key file. If absent, a missing key file is generated. */
  readonly credentials?: { readonly keys: string }
  /** Waits for the node's peers, after the daemon has loaded the configuration. */
  readonly awaitPeers?: () => Promise<void>
  /** Waits for the tunnel to the peers, once the node has its subnets. */
  readonly awaitTunnel?: () => Promise<void>
}

/** @throws NavstarError `MIGRATION_NEEDED`, `CONFIG_INVALID`, or `USAGE_INVALID` if a flag contradicts the configuration */
export async function readHostState(
  { values }: ParsedArgs,
  { allowsDcosNet = false } = {},
): Promise<HostState> {
  if (!allowsDcosNet) await assertNoDcosNet('set up a cluster')
  const configPath = resolve(values['config'] ?? DEFAULT_CONFIG_PATH)
  const file = existsSync(configPath) ? await readConfigFile(configPath) : undefined
  const sources = { file, environment: process.env, flags: {} }
  const config = composeConfig(sources)
  // On a member, --ip corrects the address of an earlier run, unless the environment overrides the file.
  const binding = config.gossip.clusterId === undefined ? sources : { ...sources, file: undefined }
  assertFlagsAgree(binding, { ip: values['ip'] })
  assertFlagsAgree(sources, { 'dns-domain': values['dns-domain'] })
  const args = { values: { config: values['config'] }, switches: new Set<string>(), operands: [] }
  const status = await readStatus(file ? args : { ...args, values: {} })
  const clusterId = config.gossip.clusterId ?? status?.gossip.clusterId
  return {
    args: { ...args, apiOptions: SETUP_API_OPTIONS },
    configPath,
    sources,
    config,
    status,
    clusterId,
  }
}

/** An option that the host has set keeps its value, so a flag with another value would have no effect. */
function assertFlagsAgree(sources: ConfigSources, flags: ConfigSources['flags']): void {
  const existing = collectOptions(sources, [])
  for (const [name, text] of Object.entries(flags)) {
    const setting = existing.get(name)
    if (text === undefined || setting === undefined) continue
    const changed = composeConfig({ ...sources, flags: { [name]: text } })
    if (isDeepStrictEqual(changed, composeConfig(sources))) continue
    throw new NavstarError('USAGE_INVALID', {
      attempt: `use --${name} ${text}`,
      cause: `${setting.origin} sets ${name} to ${setting.text()}`,
      hint: 'Nothing was changed. Edit that option, run systemctl reload navstar, and repeat the command.',
    })
  }
}

/** Returns the daemon's status, or undefined if it does not answer. */
export function readStatus(args: ParsedArgs): Promise<StatusView | undefined> {
  return callDaemonApi<StatusView>(args, 'status').catch(
    ignoreError(...DAEMON_UNAVAILABLE, 'CONFIG_INVALID'),
  )
}

/**
 * Prints the planned changes, and applies them once they are confirmed. Provisioning scripts run
 * these commands for no other purpose, so without a terminal they need no `--yes`.
 *
 * @returns the exit code of `navstar setup`, or undefined if the changes were only shown
 * @throws NavstarError `CONFIG_INVALID` or `RANGE_CONFLICT`, with the host unchanged; `JOIN_INCOMPLETE`
 */
export async function enroll(
  host: HostState,
  enrollment: Enrollment,
  args: ParsedArgs,
): Promise<number | undefined> {
  const isDryRun = args.switches.has('dry-run')
  const plan = await planChanges(host, enrollment)
  console.log(await describePlan(host, plan, isDryRun))
  if (isDryRun) return undefined
  if (canAsk()) await requireConsent(args, 'Apply these changes?')
  const undo = await writeFiles(plan)
  const isLoaded = host.status?.gossip.clusterId === plan.config.gossip.clusterId
  // After a failed run, a reload makes the daemon retry at once instead of after its backoff.
  const isFailing = host.status?.problems.some(({ severity }) => severity === 'critical')
  if (plan.files.size > 0 || !isLoaded || isFailing)
    await loadConfiguration(host, plan.config, undo)
  await enrollment.awaitPeers?.()
  await awaitReady(host.args)
  // A host may learn only from its peers that the cluster is encrypted, and needs another port.
  if (
    plan.config.overlay.encrypt !== 'on' &&
    (await readStatus(host.args))?.overlay?.encryption?.implementation
  )
    for (const line of await describeClosedPorts(plan.config, host.status?.agentIp))
      console.log(line)
  await enrollment.awaitTunnel?.()
  return setupCommand.run({ ...host.args, switches: new Set(['yes']) })
}

interface Plan {
  /** The options that the configuration file gains. */
  readonly added: OptionTexts
  /** The files to write, in order. The content of a key file that must be generated is undefined. */
  readonly files: ReadonlyMap<string, string | undefined>
  /** The resulting configuration. */
  readonly config: DaemonConfig
  readonly warnings: readonly string[]
}

async function planChanges(host: HostState, enrollment: Enrollment): Promise<Plan> {
  const { options, credentials, seenAddress } = enrollment
  const { configPath, sources } = host
  const keyFile = host.config.gossip.keyFile ?? join(dirname(configPath), 'keys.json')
  const { listen } = host.config.gossip
  const ip = parseIp(options['ip'] ?? '')
  const isTranslated = ip !== undefined && isBehindNat(ip, seenAddress)
  const wanted = {
    ...options,
    ...(isTranslated && { 'gossip-listen': `${isIpv4(ip) ? '0.0.0.0' : '[::]'}:${listen.port}` }),
    'gossip-key-file': keyFile,
  }
  const existing = collectOptions(sources, [])
  const isNew = ([name, text]: [string, string]) =>
    !existing.has(name) ||
    (name === 'ip' && ip !== host.config.nodeIp) ||
    (name === 'gossip-listen' && listen.address === undefined) ||
    (name === 'gossip-seed' && host.clusterId !== undefined && text !== existing.get(name)?.text())
  const added = Object.fromEntries(Object.entries(wanted).filter(isNew))
  const config = composeConfig({ ...sources, flags: added })
  const conflicts = host.clusterId === undefined ? await checkRanges(config) : []

  const files = new Map<string, string | undefined>()
  const change = async (path: string, edit: (text: string) => string | Promise<string>) => {
    const before = (await readOptionalFile(path)) ?? ''
    const after = await edit(before)
    if (after !== before) files.set(path, after)
  }
  const keyPaths = { keyFile, stateDirectory: config.gossip.stateDirectory }
  if (credentials !== undefined)
    for (const path of await listOutdatedKeyFiles(keyPaths, credentials.keys))
      files.set(path, credentials.keys)
  else if (!existsSync(keyFile)) files.set(keyFile, undefined)
  await change(configPath, (text) => addOptionsToFile(text, added))
  const warnings = conflicts.map(({ message }) => `warning: ${message}; navstar leaves it out`)
  if (isTranslated)
    warnings.push(`${ip} is not an address of this host, so navstar assumes 1:1 NAT.`)
  return { added, files, config, warnings }
}

/** Returns the files to replace with the received keys: none if the daemon has their current key already. */
async function listOutdatedKeyFiles(
  paths: Parameters<typeof readCurrentKeys>[0],
  received: string,
): Promise<readonly string[]> {
  const own = await readCurrentKeys(paths).catch(ignoreError('KEYRING_INVALID'))
  if (own && parseKeyFile(received)?.keys[0].secret.equals(own.keys[0].secret)) return []
  return [...[rotatedKeysPathOf(paths.stateDirectory)].filter(existsSync), paths.keyFile]
}

/**
 * Returns the overlaps between the cluster's ranges and this host's addresses that navstar can leave out.
 *
 * @throws NavstarError `RANGE_CONFLICT` if it cannot, or if nothing would remain of a range
 */
async function checkRanges(config: DaemonConfig): Promise<readonly RangeConflict[]> {
  const inUse = [...(await readRangesInUse(toHostOptions(config))).snapshot.rows.values()]
  const ranges = listOwnRanges(toHostOptions(config))
  const fatal = ranges.flatMap((range) => {
    const used = range.kind === 'dns' ? [] : findUsedParts(range.cidr, inUse)
    const isCovered = used.some(({ cidr }) => cidr.prefixLength <= range.cidr.prefixLength)
    return findRangeConflicts([range], inUse).filter(({ isExcluded }) => isCovered || !isExcluded)
  })
  if (fatal.length === 0) return findRangeConflicts(ranges, inUse)
  const cause = fatal.map(({ message }) => message).join('; ')
  throw new NavstarError('RANGE_CONFLICT', { attempt: 'join', cause })
}

function listOwnAddresses() {
  return Object.values(networkInterfaces()).flatMap((link) => link ?? [])
}

export function isOwnAddress(address: Ip): boolean {
  return listOwnAddresses().some((each) => each.address === address)
}

/**
 * Returns true if a NAT must translate `address` to one of this host's own.
 *
 * @throws NavstarError `USAGE_INVALID` if it can be neither
 */
function isBehindNat(address: Ip, seenAddress: Ip | undefined): boolean {
  if (isOwnAddress(address) && !isLoopback(address)) return false
  const subnets = listOwnAddresses().flatMap(({ cidr }) => parseCidr(cidr ?? '') ?? [])
  const impossible = [...subnets, ...NON_UNICAST_RANGES.map(({ cidr }) => cidr)]
  const isRemote = !impossible.some((cidr) => cidrContains(cidr, address))
  if (isRemote && address === (seenAddress ?? address)) return true
  throw new NavstarError('USAGE_INVALID', {
    attempt: `use --ip ${address}`,
    cause: `it is not an address of this host that other hosts can reach${seenAddress ? `; the cluster sees it as ${seenAddress}` : ''}`,
    hint: 'Give its public address behind 1:1 NAT, or else one from: ip -brief address',
  })
}

async function describePlan(host: HostState, plan: Plan, isDryRun: boolean): Promise<string> {
  const { added, files, config, warnings } = plan
  const options = (await formatOptions(added, true)).split('\n').filter((line) => line !== '')
  const { changes } = await planTakeover(config.dns)
  const resolverFiles = changes.map(({ path }) => path).join(', ')
  const networks = config.overlay.networks?.map(({ name }) => name).join(', ') ?? 'dcos, dcos6'
  return [
    isDryRun ? 'Without --dry-run, this command would:' : 'This command will:',
    ...[...files.keys()].flatMap((path) =>
      path === host.configPath
        ? [`  add to ${path}:`, ...options.map((line) => `      ${line}`)]
        : `  ${existsSync(path) ? 'replace' : 'create'} ${path}`,
    ),
    ...(files.size > 0 ? ['  make the daemon load the configuration'] : []),
    ...(config.dns.listen.length > 0 && changes.length > 0
      ? [`  make navstar this host’s resolver: ${resolverFiles}`]
      : []),
    ...([undefined, 'mesos'].includes(config.overlay.store?.kind)
      ? []
      : [`  offer these networks to Docker, Nomad and Mesos, where installed: ${networks}`]),
    ...warnings,
    ...(await describeClosedPorts(config, host.status?.agentIp)),
    '',
  ].join('\n')
}

/** Writes the files, and returns a function that restores their previous state. */
async function writeFiles({ files, added }: Plan): Promise<() => Promise<void>> {
  const undoSteps: (() => Promise<void>)[] = []
  const undo = async (): Promise<void> => {
    for (const step of undoSteps.toReversed()) await step()
  }
  const hasSecret = (await formatOptions(added)) !== (await formatOptions(added, true))
  for (const [index, [name, text]] of [...files].entries()) {
    try {
      const path = await realpath(name).catch(fallBack(name, 'ENOENT'))
      const before = await readOptionalFile(path)
      const modeBefore = before === undefined ? undefined : (await stat(path)).mode & 0o777
      // The configuration comes last. It stays readable, so that users can run `navstar status`.
      const isPublic = index === files.size - 1 && Object.keys(added).length > 0 && !hasSecret
      await mkdir(dirname(path), { recursive: true })
      if (text === undefined) await createKeyFile(path)
      else await replaceFile(path, text, isPublic ? (modeBefore ?? 0o644) : 0o600)
      undoSteps.push(() =>
        before === undefined ? rm(path) : replaceFile(path, before, modeBefore),
      )
    } catch (cause) {
      await undo()
      const hint = 'Nothing was changed. Check that the directory is writable and has free space.'
      throw new NavstarError('CONFIG_INVALID', { attempt: `write ${name}`, cause, hint })
    }
  }
  return undo
}

/** Reloads or starts the daemon, and waits until it runs in the cluster. Undoes a refused configuration. */
async function loadConfiguration(
  host: HostState,
  { gossip }: DaemonConfig,
  undo: () => Promise<void>,
): Promise<void> {
  const pid = await findLockHolder(gossip.stateDirectory)
  const sentMs = pid === undefined ? 0 : systemClock.wallMs()
  if (pid !== undefined) process.kill(Number(pid), 'SIGHUP')
  else {
    await execCommand('systemctl', ['start', 'navstar']).catch((error: unknown) => {
      throw new NavstarError('JOIN_INCOMPLETE', {
        attempt: 'start the daemon',
        cause: errorMessageOf(error),
        hint: 'Start it with systemctl start navstar, or without the package with navstar agent. Then repeat the command.',
      })
    })
  }
  await waitFor('the daemon', START_TIMEOUT_MS, async () => {
    const status = await readStatus(host.args)
    if (status === undefined) return 'it does not answer; see journalctl -u navstar'
    if ((status.lastReloadMs ?? 0) < sentMs) return 'it has not reloaded; see journalctl -u navstar'
    const refusal = status.problems.find(({ code }) => code === 'CONFIG_REFUSED')
    if (refusal !== undefined) {
      await undo()
      const holder = await findLockHolder(gossip.stateDirectory)
      if (holder !== undefined) process.kill(Number(holder), 'SIGHUP')
      const hint = `The previous configuration is restored. ${refusal.hint}`
      throw new NavstarError('CONFIG_INVALID', { attempt: 'reload', cause: refusal.message, hint })
    }
    if (status.gossip.clusterId !== gossip.clusterId) return `it does not read ${host.configPath}`
    return undefined
  })
}

/** Returns this node's and its peers' subnets in each overlay network. */
export async function readNetworks(args: ParsedArgs): Promise<readonly NetworkDetails[]> {
  if ((await readStatus(args))?.overlay === undefined) return []
  const { networks } = await callDaemonApi<NetworksView>(args, 'networks')
  const show = (name: string) => callDaemonApi<NetworkDetails>(args, `networks/show?name=${name}`)
  return Promise.all(networks.map(({ name }) => show(name)))
}

/** Waits until no problem keeps the node from serving, and its subnets are in the kernel. */
function awaitReady(args: ParsedArgs): Promise<void> {
  return waitFor('this node to be ready', READY_TIMEOUT_MS, async () => {
    const { problems, overlay, gossip } = await callDaemonApi<StatusView>(args, 'status')
    const lostState = problems.find(({ code }) => code === 'STATE_LOST')
    // The set-up that follows updates Docker's networks, and reports those that it cannot.
    const blocker = problems.find(
      ({ code, blocks, severity }) =>
        (blocks || severity === 'critical') && code !== 'DOCKER_NETWORK_OUTDATED',
    )
    // Lost state or an earlier problem of the same component, such as one of the store, is the likely cause.
    if (blocker) return lostState ?? problems.find(({ part }) => part === blocker.part)
    if (gossip.listen === undefined) return gossip.reason ?? 'it has no address'
    if (overlay === undefined) return undefined
    const { isComplete } = await callDaemonApi<NetworksView>(args, 'networks')
    const isProgrammed = (await readNetworks(args)).every(({ nodes }) =>
      nodes.some((node) => node.isSelf && node.isProgrammed),
    )
    if (isComplete && isProgrammed) return undefined
    return lostState ?? problems[0] ?? 'it has no subnet yet'
  })
}

/**
 * Repeats a check until it returns no obstacle. An API error counts as an obstacle.
 *
 * @param hint replaces the default hint for an obstacle that is a text
 * @throws NavstarError `JOIN_INCOMPLETE` with the last obstacle, after the timeout
 */
export async function waitFor(
  subject: string,
  timeoutMs: number,
  findObstacle: () => Promise<Problem | string | undefined>,
  hint?: string,
): Promise<void> {
  const deadlineMs = systemClock.nowMs() + timeoutMs
  for (;;) {
    const cause = await findObstacle().catch((error: unknown) => {
      if (error instanceof NavstarError && error.code !== 'CONFIG_INVALID') return error.message
      throw error
    })
    if (cause === undefined) return
    if (systemClock.nowMs() >= deadlineMs) {
      const details =
        typeof cause === 'string'
          ? { cause, ...(hint && { hint }) }
          : { cause: describeProblem(cause), hint: `${cause.hint} Then repeat the command.` }
      throw new NavstarError('JOIN_INCOMPLETE', { attempt: `wait for ${subject}`, ...details })
    }
    await systemClock.sleep(POLL_MS, { signal: new AbortController().signal })
  }
}
