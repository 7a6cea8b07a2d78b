import { type NavstarError, toNavstarError } from '../base/error.ts'
import type { DnsOptions } from '../dns/config.ts'
import { planPointing, pointHost, restoreResolver } from '../dns/dns.ts'
import {
  CONFIG_FLAGS,
  type Command,
  configOf,
  type Given,
  refuseUsage,
  reportAll,
} from './command.ts'
import { changeText } from './resolvconf.ts'
import { cniUndoSteps, setUpCni } from './setup-cni.ts'

const PLACES = ['dns-listen', 'cni-socket', 'state-directory', 'admin-listen', 'config']

/** `navstar setup`: connects the host's resolver and its Mesos agent to navstar. */
export const setupCommand: Command = {
  name: 'setup',
  summary: 'Point this host’s resolver and its Mesos agent at navstar, or undo that',
  description: [
    'Shows what it would change, and changes nothing without --write or --undo.',
    '',
    'Makes navstar the host’s resolver, as navstar resolvconf does. With a Mesos agent and overlay',
    'networks, it installs the CNI plugin and a file per network in the agent’s directories. It never restarts',
    'the agent. Repeat it after you add a network. --undo needs no daemon and no configuration.',
  ].join('\n'),
  flags: [
    { name: 'write', help: 'Do it' },
    { name: 'undo', help: 'Take it back, also what navstar resolvconf and navstar cni did' },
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
    ...CONFIG_FLAGS.filter(({ name }) => PLACES.includes(name)),
  ],
  run,
}

async function run(given: Given): Promise<number> {
  const { switches } = given
  if (switches.size > 1) return refuseUsage('Give one of --write and --undo.')
  if (switches.has('undo')) return runSteps([undoResolver, ...cniUndoSteps(given)])
  const config = await configOf(given)
  const isWriting = switches.has('write')
  return runSteps([
    () => setUpResolver(config.dns, isWriting),
    () => setUpCni(given, config),
    async () => (isWriting ? [] : ['Nothing was changed. To do it: navstar setup --write']),
  ])
}

/** Prints the lines of each step. A failure does not stop the rest. */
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
  return reportAll(failures)
}

async function setUpResolver(dns: DnsOptions, isWriting: boolean): Promise<readonly string[]> {
  if (dns.listen.length === 0) return ['Resolver: skipped, dns-listen is none.']
  const { answering, changes } = await (isWriting ? pointHost(dns) : planPointing(dns))
  const asks = isWriting || changes.length === 0 ? 'asks' : 'would ask'
  return [
    answering.length > 0
      ? `Resolver: this host ${asks} navstar at ${answering.join(', ')}.`
      : 'Resolver: navstar does not answer now; start it before --write.',
    ...changes.map((each) =>
      isWriting ? `wrote ${each.path}` : `would write ${changeText(each)}`,
    ),
  ]
}

async function undoResolver(): Promise<readonly string[]> {
  return (await restoreResolver()).map(({ path }) => `took back ${path}`)
}
