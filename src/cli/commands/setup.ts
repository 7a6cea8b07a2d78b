/**
 * `navstar setup` integrates navstar with the host. It makes navstar the host's DNS resolver, creates
 * the Docker networks (`setup-docker.ts`), and installs the CNI plugin for Mesos and Nomad
 * (`setup-cni.ts`). `--undo` reverts all of this, and works even if the daemon is not running.
 */

import { type NavstarError, toNavstarError } from '../../base/errors.ts'
import type { DaemonConfig } from '../../config/config.ts'
import { planTakeover, restoreResolver, takeOver } from '../../dns/dns.ts'
import { assertNoDcosNet } from '../../migration/migration.ts'
import {
  type CliCommand,
  CONFIG_FLAGS,
  loadConfig,
  loadLenientConfig,
  type ParsedArgs,
  printErrors,
  requireRoot,
} from '../command.ts'
import { previewThenApply, YES_FLAG } from '../confirm.ts'
import {
  describeAppliedChange,
  describeContainersAfterRemoval,
  describeContainersAfterSetup,
  formatFileChange,
} from './resolver.ts'
import { cniUndoSteps, setUpCni } from './setup-cni.ts'
import { reconnectContainers, setUpDocker, undoDocker } from './setup-docker.ts'

const OPTION_NAMES = [
  'dns-listen',
  'cni-socket',
  'state-directory',
  'admin-listen',
  'nomad',
  'nomad-token',
  'nomad-ca',
  'nomad-cert',
  'nomad-key',
  'nomad-user',
  'docker-host',
  'config',
]

export const setupCommand: CliCommand = {
  name: 'setup',
  summary: 'Point this host’s resolver, Docker, Nomad and Mesos at navstar, or undo that',
  description: [
    'Shows the planned changes, and asks before it applies them.',
    '',
    'Makes navstar the host’s resolver, like navstar host resolver install. With Mesos or Nomad and overlay',
    'networks, it installs the CNI plugin and a file per network in the agent’s directories. It never restarts',
    'the agent. With Docker, it creates a Docker network for each overlay network, under the same name.',
    '',
    'From then on the daemon keeps those files and networks up to date, also for a runtime that is',
    'installed later. --undo needs no daemon and no configuration.',
  ].join('\n'),
  flags: [
    YES_FLAG,
    {
      name: 'undo',
      help: 'Revert the changes, including those to the resolver and the CNI plugin',
    },
    {
      name: 'disconnect',
      help: 'With --undo, disconnect Docker’s containers; exits with 3 if a network remains',
    },
    {
      name: 'config-directory',
      placeholder: 'DIRECTORY',
      help: 'The agent’s --network_cni_config_dir, if it is not found',
    },
    {
      name: 'binary-directory',
      placeholder: 'DIRECTORY',
      help: 'The agent’s --network_cni_plugins_dir, if it is not found',
    },
    ...CONFIG_FLAGS.filter(({ name }) => OPTION_NAMES.includes(name)),
  ],
  run: runSetup,
}

async function runSetup(args: ParsedArgs): Promise<number> {
  if (args.switches.has('undo')) return undo(args)
  await assertNoDcosNet('navstar setup')
  const config = await loadConfig(args)
  return previewThenApply(args, async (isWriting) => {
    const code = await runSteps([
      () => setUpResolver(config, isWriting),
      () => setUpCni(args, config, isWriting),
      () => setUpDocker(args, config, isWriting),
    ])
    return isWriting ? Math.max(code, await reconnectContainers(config)) : code
  })
}

/** **Source:** `packaging/install` */
const EXIT_NETWORK_REMAINS = 3

async function undo(args: ParsedArgs): Promise<number> {
  requireRoot('undo the set-up')
  const { config } = await loadLenientConfig(args)
  const mayDisconnect = args.switches.has('disconnect')
  let hasNetworks = false
  const removeNetworks = async () => {
    const result = await undoDocker(config, mayDisconnect)
    hasNetworks = result.hasNetworks
    return result.lines
  }
  const code = await runSteps([() => undoResolver(config), ...cniUndoSteps(args), removeNetworks])
  return code === 0 && mayDisconnect && hasNetworks ? EXIT_NETWORK_REMAINS : code
}

/**
 * Runs all setup or undo actions, even after one fails. Prints their output and errors, and returns
 * the exit code.
 */
async function runSteps(steps: readonly (() => Promise<readonly string[]>)[]): Promise<number> {
  const lines: string[] = []
  const failures: NavstarError[] = []
  for (const step of steps) {
    try {
      lines.push(...(await step()))
    } catch (error) {
      failures.push(toNavstarError(error, 'navstar setup'))
    }
  }
  if (lines.length > 0) console.log(lines.join('\n'))
  else if (failures.length === 0) console.log('Nothing to undo.')
  return printErrors(failures)
}

async function setUpResolver(config: DaemonConfig, isWriting: boolean): Promise<readonly string[]> {
  if (config.dns.listen.length === 0) return ['Resolver: skipped, dns-listen is none.']
  const written = isWriting ? await takeOver(config) : undefined
  const { answering, changes } = written ?? (await planTakeover(config.dns))
  const usage = isWriting || changes.length === 0 ? 'uses' : 'would use'
  return [
    answering.length > 0
      ? `Resolver: this host ${usage} navstar at ${answering.join(', ')}.`
      : 'Resolver: navstar is not responding; start it first.',
    ...changes.map((each) =>
      isWriting ? describeAppliedChange(each) : `would write ${formatFileChange(each)}`,
    ),
    ...(written ? [written.verified] : []),
    ...(await describeContainersAfterSetup(config)),
  ]
}

async function undoResolver(config: DaemonConfig): Promise<readonly string[]> {
  const containers = await describeContainersAfterRemoval(config)
  const changes = await restoreResolver()
  return [...changes.map(describeAppliedChange), ...containers]
}
