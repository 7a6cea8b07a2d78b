/** `npm run demo`: a cluster in network namespaces on this machine. */

import { NavstarError } from '../src/base/errors.ts'
import {
  awaitStopSignal,
  type CliCommand,
  EXIT_USAGE,
  type ParsedArgs,
} from '../src/cli/command.ts'
import { formatCommandHelp } from '../src/cli/help.ts'
import { parseFlags } from '../src/cli/parse.ts'
import { runDemo } from './demo/demo.ts'

const INVOCATION = 'npm run demo --'
const DEFAULT_HOSTS = 3
const MAX_HOSTS = 20

const demoCommand: CliCommand = {
  name: 'demo',
  summary: 'Bring up a cluster in network namespaces and show it at work',
  description: [
    'Needs root. Touches only its own namespaces, cgroups and pins, and its files in /run and /etc/netns.',
    'It removes them at the end, even if it is killed.',
  ].join('\n'),
  flags: [
    {
      name: 'once',
      help: 'End after the last step; exit with 1 if a step has failed',
    },
    {
      name: 'verbose',
      help: 'Add measurements; with --once also lose masters, and kill, add and partition hosts',
    },
    {
      name: 'migration',
      help: 'Move three hosts from a stand-in for dcos-net to navstar under load, and end',
    },
    {
      name: 'hosts',
      placeholder: 'N',
      help: `How many hosts, 1 to ${MAX_HOSTS}`,
      defaultText: String(DEFAULT_HOSTS),
    },
    {
      name: 'dataplane',
      placeholder: 'auto|ebpf|nftables|ipvs',
      help: 'The dataplane of the daemon',
      defaultText: 'auto',
    },
  ],
  run,
}

const args = process.argv.slice(2)
if (args.includes('--help') || args.includes('-h')) {
  console.log(formatCommandHelp(demoCommand, INVOCATION))
} else {
  try {
    process.exitCode = await run(parseFlags(demoCommand, args, INVOCATION))
  } catch (error) {
    if (!(error instanceof NavstarError)) throw error
    const { code, message } = error
    console.error(`error ${code}: ${message}\n  hint: See ${INVOCATION} --help.`)
    process.exitCode = EXIT_USAGE
  }
}

async function run({ switches, values }: ParsedArgs): Promise<number> {
  if (process.getuid?.() !== 0) {
    console.error('the demo needs root: it makes network namespaces')
    return 1
  }
  const isFine = await runDemo({
    hosts: hostsOf(values['hosts']),
    isOnce: switches.has('once'),
    isVerbose: switches.has('verbose'),
    isMigration: switches.has('migration'),
    dataplane: dataplaneOf(values['dataplane']),
    interrupted: awaitStopSignal(),
    print: (line) => console.log(line),
  })
  return isFine ? 0 : 1
}

function dataplaneOf(text: string | undefined): 'auto' | 'ebpf' | 'nftables' | 'ipvs' {
  return text === 'ebpf' || text === 'nftables' || text === 'ipvs' ? text : 'auto'
}

/** @throws NavstarError `USAGE_INVALID` */
function hostsOf(text = String(DEFAULT_HOSTS)): number {
  const hosts = Number(text)
  if (Number.isInteger(hosts) && hosts >= 1 && hosts <= MAX_HOSTS) return hosts
  const cause = `'${text}' is not a whole number from 1 to ${MAX_HOSTS}`
  throw new NavstarError('USAGE_INVALID', { attempt: 'read --hosts', cause })
}
