/**
 * `navstar leave` reverts `navstar init` and `navstar join`. While the daemon still runs, it hands over
 * the store and the connections, undoes the set-up and tells the peers. It then stops the daemon,
 * removes the kernel objects and the cluster's files, and starts the daemon standalone (ADR 52).
 */

import { existsSync } from 'node:fs'
import { readdir, readFile, realpath, rm, stat } from 'node:fs/promises'
import { dirname, join, resolve } from 'node:path'
import type { StoreView } from '../../api/routes/store.ts'
import { pollUntil, systemClock } from '../../base/clock.ts'
import { errorMessageOf, fallBack, ignoreError, NavstarError } from '../../base/errors.ts'
import { COMMAND_FAILED, execCommand } from '../../base/exec.ts'
import { replaceFile } from '../../base/files.ts'
import { STATE_FILES } from '../../base/state-files.ts'
import { removeOptionsFromFile, SHARED_OPTIONS } from '../../config/cluster.ts'
import { composeConfig } from '../../config/config.ts'
import { findLockHolder } from '../../daemon/state-lock.ts'
import type { NodeRow, NodesView, TaskList } from '../../model/cluster-view.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  callDaemonApi,
  type ParsedArgs,
  requireRoot,
} from '../command.ts'
import { requireConsent, YES_FLAG } from '../confirm.ts'
import { type HostState, readHostState } from '../enroll.ts'
import { drainNode } from './drain.ts'
import { reset } from './reset.ts'
import { setupCommand } from './setup.ts'
import { disconnectContainers } from './setup-docker.ts'
import { moveStore } from './store.ts'

const DEFAULT_TIMEOUT = '30'
const STOP_TIMEOUT_MS = 30_000

/** The options that `init` and `join` write, and those that need a cluster. */
const MEMBER_OPTIONS = [...SHARED_OPTIONS, 'ip', 'gossip-listen', 'gossip-key-file']

export const leaveCommand: CliCommand = {
  name: 'leave',
  summary: 'Take this host out of its cluster, and undo init or join',
  description: [
    'Shows the steps and asks. It moves the allocation store if this node has it, drains the node, tells',
    'the other nodes, and removes the cluster’s networks, options, key and state. The daemon then runs',
    'standalone. Containers keep running without navstar’s networks. The next init or join reconnects',
    'those of Docker, but not the tasks of Mesos and Nomad, which the command lists. To restart or',
    'upgrade a node, just stop its daemon instead.',
  ].join('\n'),
  flags: [
    YES_FLAG,
    {
      name: 'timeout',
      placeholder: 'SECONDS',
      help: 'How long open connections may take to end',
      defaultText: DEFAULT_TIMEOUT,
    },
    {
      name: 'regardless',
      help: 'Leave even if the daemon does not run or no node takes the store',
    },
    {
      name: 'announce-only',
      help: 'Only move the store and tell the other nodes; a restart of the daemon rejoins',
    },
    ...CONFIG_FLAGS.filter(({ name }) => name === 'config'),
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const timeoutSeconds = parseTimeout(args)
  requireRoot('navstar leave')
  const isWhole = !args.switches.has('announce-only')
  const host = await readHostState(args, { allowsDcosNet: !isWhole })
  if (host.clusterId === undefined) {
    console.log('This host is not a member of a cluster.')
    return 0
  }
  const { self, peers, isHeardByAll, mustMoveStore } = await readMembership(host)
  if (self === undefined) refuse(args, 'its daemon does not gossip, so no node would be told')
  const drained = isWhole && peers.length > 0 && self
  const steps = [
    mustMoveStore && 'move the allocation store to another node',
    drained && `drain this node, for up to ${timeoutSeconds} s`,
    `leave cluster ${host.clusterId}`,
    ...(isWhole ? await describeCleanup(host) : []),
  ]
  console.log(`${['This command will:', ...steps.filter(Boolean)].join('\n  ')}\n`)
  await requireConsent(args, 'Leave the cluster?')

  if (mustMoveStore) await handOverStore(args, peers)
  if (drained) await drainNode(args, drained, timeoutSeconds * 1000)
  if (self) await callDaemonApi(args, 'leave', { body: {} })
  const exitCode = isWhole ? await cleanUp(host) : 0
  console.log(`\nLeft ${host.clusterId}.`)
  if (!isHeardByAll)
    console.log('If a node still lists this host, run there: navstar nodes forget NODE')
  return exitCode
}

function parseTimeout({ values: { timeout = DEFAULT_TIMEOUT } }: ParsedArgs): number {
  if (/^\d{1,6}$/.test(timeout)) return Number(timeout)
  const [cause, hint] = ['--timeout needs a number of seconds', 'For example: --timeout 600']
  throw new NavstarError('USAGE_INVALID', { attempt: 'navstar leave', cause, hint })
}

/** @throws NavstarError `LEAVE_REFUSED`, unless `--regardless` was given */
function refuse({ switches }: ParsedArgs, cause: string): void {
  if (!switches.has('regardless'))
    throw new NavstarError('LEAVE_REFUSED', { attempt: 'leave', cause })
  console.error(`warning: ${cause}`)
}

/** `self` is undefined if the daemon does not run or does not gossip. `peers` are the nodes that answer. */
async function readMembership({ args, status }: HostState) {
  if (status?.gossip.listen === undefined) return { peers: [] }
  const { nodes } = await callDaemonApi<NodesView>(args, 'cluster/nodes')
  const others = nodes.filter(({ isSelf, state }) => !isSelf && state !== 'left')
  const peers = others.filter(({ state }) => state === 'alive')
  const store = await callDaemonApi<StoreView>(args, 'store').catch((error: NavstarError) => {
    if (error.code !== 'ADMIN_NOT_FOUND') throw error
  })
  return {
    self: nodes.find(({ isSelf }) => isSelf),
    peers,
    isHeardByAll: peers.length === others.length,
    mustMoveStore: others.length > 0 && store?.holder?.id === status.gossip.self,
  }
}

/** Moves the store to the first of the peers that takes it. @throws NavstarError `LEAVE_REFUSED` */
async function handOverStore(args: ParsedArgs, peers: readonly NodeRow[]): Promise<void> {
  // A drained node may be about to leave too.
  for (const { id, host } of peers.toSorted(
    (a, b) => Number(!!a.isDrained) - Number(!!b.isDrained),
  )) {
    try {
      // A node that is cut off fails this request within seconds, but a move only after a minute.
      await callDaemonApi(args, `status?node=${id}`)
      await moveStore(args, id)
      return
    } catch (error) {
      console.error(`warning: ${host} does not take the store: ${errorMessageOf(error)}`)
    }
  }
  refuse(args, 'no other node takes the allocation store')
}

/** @throws NavstarError `CONFIG_INVALID`, `LEAVE_REFUSED` if the host would not be standalone afterwards */
async function describeCleanup(host: HostState): Promise<readonly string[]> {
  const { configPath, config, sources } = host
  const { file } = sources
  const names = listMemberOptions(host)
  const rest = file && {
    ...file,
    entries: file.entries.filter(({ name }) => !names.includes(name)),
  }
  if (!names.includes('cluster-id') || composeConfig({ ...sources, file: rest }).gossip.clusterId)
    throw new NavstarError('LEAVE_REFUSED', {
      attempt: `leave ${host.clusterId}`,
      cause: `the daemon takes cluster-id from a flag or the environment, not from ${configPath}`,
      hint: 'Nothing was changed. Run navstar leave --announce-only, stop the daemon, and run navstar host reset.',
    })
  const containers = await disconnectContainers(config, false)
  const tasks = await listConnectedTasks(host)
  return [
    ...(tasks.length > 0
      ? [
          'disconnect these tasks for good; stop or move them first:',
          ...tasks.map((task) => `    ${task}`),
        ]
      : []),
    ...(containers.length > 0 ? [`disconnect these containers: ${containers.join(', ')}`] : []),
    'undo navstar setup, and remove navstar’s kernel objects',
    `remove from ${configPath}: ${names.join(', ')}`,
    ...listKeyFiles(host).map((path) => `delete ${path}`),
    `delete this node’s identity and state in ${config.gossip.stateDirectory}`,
  ]
}

/** Describes the Mesos and Nomad tasks, and the other CNI containers, that are on overlay networks. */
async function listConnectedTasks({ args, status }: HostState): Promise<readonly string[]> {
  if (status === undefined) return []
  const { tasks } = await callDaemonApi<TaskList>(args, 'tasks?limit=10000')
  return tasks
    .filter(({ source, networks }) => source !== 'docker' && networks.length > 0)
    .map(
      ({ name, framework, id, networks }) =>
        `${name} of ${framework} (${id}) on ${networks.join(', ')}`,
    )
}

function listMemberOptions({ sources }: HostState): readonly string[] {
  const names = sources.file?.entries.map(({ name }) => name) ?? []
  return names.filter((name) => MEMBER_OPTIONS.includes(name))
}

/** A key file outside the configuration's directory may be shared, or managed by another program. */
function listKeyFiles({ config, configPath }: HostState): readonly string[] {
  const path = resolve(config.gossip.keyFile ?? '')
  return dirname(path) === dirname(configPath) ? [path] : []
}

/** The configuration changes last, so that `--regardless` can finish an interrupted run. Returns the exit code. */
async function cleanUp(host: HostState): Promise<number> {
  const { args, config } = host
  const { stateDirectory } = config.gossip
  await disconnectContainers(config, true)
  const undoCode = await setupCommand.run({ ...args, switches: new Set(['undo']) })
  const isService = await stopDaemon(stateDirectory)
  const resetCode = await reset(config, args, true)
  await removeClusterFiles(host)
  if (isService) await execCommand('systemctl', ['start', 'navstar'])
  else console.log('Start the daemon again for the containers that use it as their resolver.')
  return Math.max(undoCode, resetCode)
}

/** Deletes this node's state, and the cluster's options and key file. The daemon must be stopped. */
export async function removeClusterFiles(host: HostState): Promise<void> {
  const { config } = host
  const { stateDirectory } = config.gossip
  const kept = Object.entries(STATE_FILES).flatMap(([name, { isOfHost }]) => (isOfHost ? name : []))
  for (const name of await readdir(stateDirectory).catch(fallBack([], 'ENOENT'))) {
    const path = join(stateDirectory, name)
    const isKept = kept.includes(name) || path === config.api.tokenPath
    if (!isKept) await rm(path, { recursive: true, force: true })
  }
  const path = await realpath(host.configPath)
  const text = await removeOptionsFromFile(await readFile(path, 'utf8'), listMemberOptions(host))
  await replaceFile(path, text, (await stat(path)).mode & 0o777)
  for (const keyFile of listKeyFiles(host)) await rm(keyFile, { force: true })
}

/** Returns true if the daemon ran as the systemd service. */
async function stopDaemon(stateDirectory: string): Promise<boolean> {
  const pid = await findLockHolder(stateDirectory)
  const show = ['show', '--value', '--property=MainPID', 'navstar']
  const mainPid = await execCommand('systemctl', show).then(
    (text) => text.trim(),
    () => 'none',
  )
  // A service without a process may be between two attempts to start.
  if (mainPid === (pid ?? '0'))
    await execCommand('systemctl', ['stop', 'navstar']).catch(ignoreError(...COMMAND_FAILED))
  else if (pid !== undefined) {
    process.kill(Number(pid), 'SIGTERM')
    const poll = { clock: systemClock, periodMs: 100, signal: AbortSignal.timeout(STOP_TIMEOUT_MS) }
    await pollUntil(() => !existsSync(`/proc/${pid}/exe`), poll)
  }
  return mainPid === pid
}
