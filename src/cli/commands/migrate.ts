/**
 * `navstar migrate` moves this host from dcos-net to navstar, and back. Each step checks its
 * preconditions through the daemon, saves the new phase, reloads the daemon, and waits until the phase
 * is in effect. An interrupted step can be repeated.
 */
import { stat } from 'node:fs/promises'
import type { StatusView } from '../../api/routes/status-view.ts'
import { systemClock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { formatCount, formatList } from '../../base/text.ts'
import { splitCommaList } from '../../config/option.ts'
import {
  checkDcosNetOnPeers,
  detectDcosNet,
  ignoreDifferences,
  type MigrationState,
  readMigrationState,
  saveMigrationState,
  startDcosNet,
  stopDcosNet,
} from '../../migration/migration.ts'
import {
  describeMigration,
  isPassivePhase,
  isPhaseBefore,
  MIGRATION_GUIDE,
  MIGRATION_PHASES,
  type MigrationCheck,
  type MigrationDifference,
  type MigrationPhase,
  type MigrationView,
  NOTHING_TO_MIGRATE,
} from '../../model/migration.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliCommand,
  type CliFlag,
  type CliGroup,
  CONFIG_FLAGS,
  callDaemonApi,
  loadConfig,
  loadSources,
  type ParsedArgs,
  printView,
  requireRoot,
} from '../command.ts'
import { requireConsent, YES_FLAG } from '../confirm.ts'
import { reloadDaemon } from '../reload.ts'
import { runViewCommand, VIEW_FLAGS } from '../watch.ts'

const IGNORE_FLAG: CliFlag = {
  name: 'ignore',
  placeholder: 'WORD,…',
  help: 'Accept the differences with these kinds or subjects: columns 2 and 3 of the check',
}
const STEP_FLAGS = [YES_FLAG, ...CONFIG_FLAGS.filter(({ name }) => name === 'config')]

const API_TIMEOUT_MS = 90_000
const PHASE_TIMEOUT_MS = 60_000
const POLL_MS = 500
/** dcos-net polls its agent every two seconds, and then gossips the result. */
const DCOS_NET_LAG_MS = 4000
const MAX_ROWS_PER_KIND = 20

const statusCommand: CliCommand = {
  name: 'migrate status',
  summary: 'Show the phase of this node and of all others',
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: async (): Promise<MigrationView | { readonly phase: 'none' }> =>
        (await readStatus(args)).migration ? readView(args) : { phase: 'none' },
      format: (view) => (view.phase === 'none' ? `${NOTHING_TO_MIGRATE}.` : formatView(view)),
      isHealthy: (view) => view.phase === 'none' || (view.problem ?? view.pending) === undefined,
    }),
}

export const migrateGroup: CliGroup = {
  name: 'migrate',
  summary: 'Move a running DC/OS cluster from dcos-net to navstar',
  description: `Run observe on all nodes, then serve node by node, then finish. See ${MIGRATION_GUIDE}.`,
  defaultCommand: statusCommand,
  commands: [
    {
      name: 'migrate observe',
      summary: 'Phase 1: run next to dcos-net, without changing the kernel or DNS',
      flags: STEP_FLAGS,
      run: toStep(observe),
    },
    {
      name: 'migrate check',
      summary: 'Compare navstar’s VIPs, backends and names with those of dcos-net',
      description: 'Exits with 1 if a difference blocks the next phase.',
      flags: [IGNORE_FLAG, ...CLIENT_FLAGS],
      run: async (args) => {
        const result = await check(args)
        printView(args, result, formatCheck)
        return result.differences.some(isBlocking) ? 1 : 0
      },
    },
    {
      name: 'migrate serve',
      summary: 'Phase 2: take this node’s new connections to VIPs; open ones stay with IPVS',
      description: 'Refused unless the check is clean. Stay in this phase for at least 15 minutes.',
      flags: [IGNORE_FLAG, ...STEP_FLAGS],
      run: toStep(serve),
    },
    {
      name: 'migrate finish',
      summary: 'Phase 3: take over DNS, and stop dcos-net once all nodes have done so',
      description: [
        'Refused until all nodes serve. Run it on every node, and then on every node again: a dcos-net that',
        'stops is missed by all others, so the first round only makes the nodes independent of it.',
        'A node that finds all others past the first round stops its dcos-net at once.',
      ].join('\n'),
      flags: [IGNORE_FLAG, ...STEP_FLAGS],
      run: toStep(finish),
    },
    {
      name: 'migrate undo',
      summary: 'Take this node back by one step',
      flags: [IGNORE_FLAG, ...STEP_FLAGS],
      run: toStep(undo),
    },
    statusCommand,
  ],
}

/** Wraps a step, which receives the current state. The resulting state is printed. */
function toStep(step: (args: ParsedArgs, view: MigrationView) => Promise<void>): CliCommand['run'] {
  return async (args) => {
    requireRoot('change the phase of the migration')
    await step(args, await readView(args))
    printView(args, await readView(args), formatView)
    return 0
  }
}

async function observe(args: ParsedArgs, { phase }: MigrationView): Promise<void> {
  if (!isPassivePhase(phase))
    refuse('observe', `this node is in the phase ${phase}`, 'To go back, run: navstar migrate undo')
  // The reload also applies a configuration that was written after the installation.
  await enterPhase(args, 'observe')
}

async function serve(args: ParsedArgs, { phase }: MigrationView): Promise<void> {
  if (phase === 'blocked')
    refuse('serve', 'this node does not observe yet', 'Run: navstar migrate observe')
  if (phase !== 'observe') return
  await requireCleanCheck(args, 'serve')
  await requireConsent(args, 'Let navstar take the new connections of this node?')
  await enterPhase(args, 'serve')
}

async function finish(args: ParsedArgs, view: MigrationView): Promise<void> {
  if (view.phase === 'finished') return
  const passive = [
    ...(isPassivePhase(view.phase) ? ['this node'] : []),
    ...listPeersBefore(view, 'serve'),
  ]
  if (passive.length > 0)
    refuse('finish', `not serving yet: ${formatList(passive)}`, 'Run there: navstar migrate serve')
  // The phase is saved before dcos-net stops, so an interrupted run resumes without a comparison.
  const { stateDirectory } = (await loadConfig(args)).gossip
  const isResumed = readMigrationState(stateDirectory)?.phase === 'finished'
  if (!isResumed) await requireCleanCheck(args, 'finish')
  await requireConsent(args, 'Take over DNS, and stop dcos-net once all nodes have done so?')
  // In the second round, this shows that the daemon can still reload before dcos-net is stopped.
  if (!isResumed) await enterPhase(args, 'handover')
  if (listPeersBefore(await readView(args), 'handover').length > 0) return
  await savePhase(args, 'finished')
  await stopDcosNet().catch((cause: unknown) => {
    throw new NavstarError('MIGRATION_INCOMPLETE', { attempt: 'stop dcos-net', cause })
  })
  const cause = await detectDcosNet()
  if (cause !== undefined) {
    const hint =
      'systemd does not control it. Stop dcos-net and its watchdog for good, then run: navstar migrate finish'
    throw new NavstarError('MIGRATION_INCOMPLETE', { attempt: 'stop dcos-net', cause, hint })
  }
  await enterPhase(args, 'finished')
}

async function undo(args: ParsedArgs, { phase, peers }: MigrationView): Promise<void> {
  const previous = MIGRATION_PHASES[MIGRATION_PHASES.indexOf(phase) - 1]
  if (previous === undefined) return
  await requireConsent(args, `Take this node back from ${phase} to ${previous}?`)
  if (phase === 'finished') await enterPhase(args, previous)
  await startDcosNet().catch((cause: unknown) => {
    throw new NavstarError('MIGRATION_INCOMPLETE', { attempt: 'start dcos-net', cause })
  })
  if (phase === 'finished') return
  if (phase !== 'observe') await requireWorkingDcosNet(args, peers)
  await enterPhase(args, previous)
}

/** Traffic may return to dcos-net only if it runs on all nodes, and has everything that navstar has. */
async function requireWorkingDcosNet(
  args: ParsedArgs,
  peers: MigrationView['peers'],
): Promise<void> {
  const running = peers.filter(({ state, phase }) => state !== 'dead' && phase !== undefined)
  const finished = running.filter(({ phase }) => phase === 'finished').map(({ address }) => address)
  if (finished.length > 0)
    refuse(
      'undo',
      `dcos-net is stopped on ${formatList(finished)}`,
      'First run there: navstar migrate undo',
    )
  const { compared, differences } = await check(
    args,
    ({ isFaultOfDcosNet }) => isFaultOfDcosNet === true,
  )
  const ofPeers = ignoreDifferences(await checkDcosNetOnPeers(running), listIgnored(args))
  assertClean(args, 'undo', { compared, differences: [...ofPeers, ...differences] })
}

function refuse(attempt: string, cause: string, hint: string): never {
  throw new NavstarError('MIGRATION_REFUSED', { attempt, cause, hint })
}

function listPeersBefore({ peers }: MigrationView, wanted: MigrationPhase): readonly string[] {
  return peers
    .filter(({ phase }) => phase && isPhaseBefore(phase, wanted))
    .map(({ address }) => address)
}

function readView(args: ParsedArgs): Promise<MigrationView> {
  return callDaemonApi(args, 'migration', { timeoutMs: API_TIMEOUT_MS })
}

function readStatus(args: ParsedArgs): Promise<StatusView> {
  return callDaemonApi(args, 'status', { timeoutMs: API_TIMEOUT_MS })
}

function listIgnored({ values: { ignore } }: ParsedArgs): readonly string[] {
  return ignore === undefined ? [] : splitCommaList(ignore)
}

function isBlocking({ isNote }: MigrationDifference): boolean {
  return isNote !== true
}

function pause(ms: number): Promise<void> {
  return systemClock.sleep(ms, { signal: new AbortController().signal })
}

/** Tasks start and end all the time, so a difference counts only if a second comparison confirms it. */
async function check(
  args: ParsedArgs,
  isRelevant = (_: MigrationDifference) => true,
): Promise<MigrationCheck> {
  const compare = async (): Promise<MigrationCheck> => {
    const { compared, differences } = await callDaemonApi<MigrationCheck>(args, 'migration/check', {
      timeoutMs: API_TIMEOUT_MS,
    })
    return {
      compared,
      differences: ignoreDifferences(differences.filter(isRelevant), listIgnored(args)),
    }
  }
  const first = await compare()
  if (!first.differences.some(isBlocking)) return first
  await pause(DCOS_NET_LAG_MS)
  const { compared, differences } = await compare()
  // If dcos-net could not be read at first, nothing was compared.
  if (first.differences.some(({ kind }) => kind === 'setup')) return { compared, differences }
  const subjects = new Set(first.differences.map(({ subject }) => subject))
  return {
    compared,
    differences: differences.filter(
      ({ kind, subject }) => kind === 'setup' || subjects.has(subject),
    ),
  }
}

/** A step reloads the daemon, so its check must see the configuration that will then be in use. */
async function applyEditedConfig(args: ParsedArgs): Promise<void> {
  const { file } = await loadSources(args)
  const { lastReloadMs = 0 } = await readStatus(args)
  if (file !== undefined && (await stat(file.path)).ctimeMs >= lastReloadMs)
    await reloadDaemon(args)
}

async function requireCleanCheck(args: ParsedArgs, attempt: string): Promise<void> {
  await applyEditedConfig(args)
  const { pending } = await awaitPhase(args)
  if (pending !== undefined)
    refuse(attempt, pending, 'Nothing was changed. Repeat the command once that is resolved.')
  assertClean(args, attempt, await check(args))
}

function assertClean(args: ParsedArgs, attempt: string, result: MigrationCheck): void {
  const blocking = result.differences.filter(isBlocking)
  if (blocking.length === 0) return
  printView(args, result, formatCheck)
  const hint =
    'Nothing was changed. Remove the differences, or accept them with --ignore and their kinds or subjects.'
  refuse(attempt, `the check found ${formatCount(blocking.length, 'difference')}`, hint)
}

/** Saves the phase, and returns a function that restores the previous one. */
async function savePhase(args: ParsedArgs, phase: MigrationPhase): Promise<() => Promise<void>> {
  const { stateDirectory } = (await loadConfig(args)).gossip
  const before: MigrationState = readMigrationState(stateDirectory) ?? {
    phase: 'blocked',
    ignored: [],
  }
  const ignored = isPassivePhase(phase)
    ? []
    : [...new Set([...before.ignored, ...listIgnored(args)])]
  await saveMigrationState(stateDirectory, { phase, ignored }).catch((cause: unknown) => {
    throw new NavstarError('STATE_WRITE_FAILED', { attempt: 'save the phase', cause })
  })
  return () => saveMigrationState(stateDirectory, before)
}

async function enterPhase(args: ParsedArgs, wanted: MigrationPhase): Promise<void> {
  const restore = await savePhase(args, wanted)
  await reloadDaemon(args).catch(async (error: unknown) => {
    // A phase that was reported as failed must not take effect at the next restart.
    if ((await readView(args).catch(() => undefined))?.phase !== wanted) await restore()
    throw error
  })
  // The first nodes to observe have no peers to load the cluster from.
  const { phase, pending, problem } = await (isPassivePhase(wanted)
    ? readView(args)
    : awaitPhase(args))
  const cause =
    phase === wanted
      ? (problem ?? (isPassivePhase(phase) ? undefined : pending))
      : `the daemon is in the phase ${phase}`
  if (cause !== undefined)
    throw new NavstarError('MIGRATION_INCOMPLETE', { attempt: `enter ${wanted}`, cause })
}

/** Waits until nothing is pending, or the time is up. Returns the last state. */
async function awaitPhase(args: ParsedArgs): Promise<MigrationView> {
  const deadlineMs = systemClock.nowMs() + PHASE_TIMEOUT_MS
  for (; ; await pause(POLL_MS)) {
    const view = await readView(args)
    if (view.pending === undefined || systemClock.nowMs() >= deadlineMs) return view
  }
}

function formatView(view: MigrationView): string {
  const { phase, peers, pending, problem } = view
  const groups = Map.groupBy(
    peers,
    (peer) => `${peer.phase ?? 'no dcos-net'}${peer.state === 'alive' ? '' : `, ${peer.state}`}`,
  )
  return alignColumns([
    ['this node', `${phase}: ${describeMigration(view)}`],
    ...[...groups].map(([name, all]) => [
      formatCount(all.length, 'peer'),
      `${name}: ${formatList(all.map(({ address }) => address))}`,
    ]),
    ...(pending === undefined ? [] : [['pending', pending]]),
    ...(problem === undefined ? [] : [['problem', problem]]),
    ['next', describeNextStep(view)],
  ]).join('\n')
}

function describeNextStep(view: MigrationView): string {
  const { phase, isCleanedUp } = view
  const behind = formatList(listPeersBefore(view, phase))
  switch (phase) {
    case 'blocked':
      return 'navstar migrate observe'
    case 'observe':
      return 'once all nodes observe: navstar migrate check, and navstar migrate serve'
    case 'serve':
      return behind
        ? `on ${behind}: navstar migrate serve`
        : 'after 15 minutes, or better once IPVS has no connections: navstar migrate finish'
    case 'handover':
      return `navstar migrate finish${behind && ` on ${behind}, and then here again`}`
    case 'finished':
      if (behind) return `on ${behind}: navstar migrate finish`
      return isCleanedUp
        ? 'nothing; the option dataplane applies from the next start, and auto keeps nftables until a reboot'
        : 'nothing'
  }
}

function formatCheck({ compared, differences }: MigrationCheck): string {
  const groups = Map.groupBy(
    differences,
    ({ kind, isNote }) => `${isNote ? 'note' : 'BLOCKS'} ${kind}`,
  )
  const rows = [...groups].flatMap(([group, all]) => [
    ...all
      .slice(0, MAX_ROWS_PER_KIND)
      .map(({ subject, message }) => [...group.split(' '), `${subject}  ${message}`]),
    ...(all.length > MAX_ROWS_PER_KIND
      ? [[...group.split(' '), `and ${all.length - MAX_ROWS_PER_KIND} more; see --json`]]
      : []),
  ])
  const { length } = differences.filter(isBlocking)
  const counts = `${formatCount(compared.vips, 'VIP')}, ${formatCount(compared.backends, 'backend')} and ${formatCount(compared.names, 'name')}`
  return [
    ...alignColumns(rows),
    `Compared ${counts} with dcos-net: ${length === 0 ? 'clean' : formatCount(length, 'blocking difference')}.`,
  ].join('\n')
}
