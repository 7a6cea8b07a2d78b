/**
 * `navstar connect` has the daemon test a connection, and prints one line per step, followed by the
 * cause of a failure and its fix.
 */
import { NavstarError } from '../../base/errors.ts'
import type { ConnectCause, ConnectReport, ConnectStep } from '../../model/connect-view.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { withQuery } from '../watch.ts'

const TIMEOUT_MS = 40_000

export const connectCommand: CliCommand = {
  name: 'connect',
  summary: 'Connect to a service as a client does, and say why that fails',
  description: [
    'Give the name and port that the client uses, such as db:5432 or dns:53/udp.',
    'It tests the name, the VIP, network isolation, the route, each backend and the path MTU.',
    'TCP servers see connections without data, and UDP servers an empty datagram.',
    'The exit code is 0 if the connection works, and 1 if it does not.',
  ].join('\n'),
  operands: ['NAME[:PORT]'],
  flags: [
    {
      name: 'from',
      placeholder: 'CLIENT',
      help: 'Connect from this service, task, container or node, anywhere in the cluster; needs root or the API token',
      defaultText: 'this host',
    },
    ...CLIENT_FLAGS,
  ],
  async run(args) {
    const report = await requestTest(args)
    printView(args, report, formatReport)
    return report.isSuccess ? 0 : 1
  },
}

/** A user who may only read can still test a service from this host. */
async function requestTest(args: ParsedArgs): Promise<ConnectReport> {
  const [target = ''] = args.operands
  const { from } = args.values
  try {
    return await callDaemonApi(args, 'connect', { body: { target, from }, timeoutMs: TIMEOUT_MS })
  } catch (error) {
    const isDenied = error instanceof NavstarError && error.code === 'ADMIN_TOKEN_NEEDED'
    if (!isDenied || from !== undefined) throw error
    return callDaemonApi(args, withQuery('connect', { target }), { timeoutMs: TIMEOUT_MS })
  }
}

const STATE_LABELS: Readonly<Record<ConnectStep['state'], string>> = {
  ok: 'ok',
  warning: 'note',
  failed: 'FAILED',
}

function formatReport({ isSuccess, steps, causes }: ConnectReport): string {
  const rows = steps.map(({ state, kind, durationMs, text }) => [
    STATE_LABELS[state],
    kind,
    `${durationMs.toFixed(durationMs < 10 ? 1 : 0)} ms`.padStart(7),
    text,
  ])
  const warnings = causes.filter(({ isWarning }) => isWarning)
  const faults = causes.filter(({ isWarning }) => !isWarning)
  const isUnconfirmed =
    warnings.length > 0 || steps.some(({ kind, state }) => kind === 'connect' && state !== 'ok')
  const verdict = isUnconfirmed
    ? 'Apart from the notes above, no fault was found.'
    : 'The connection works.'
  return [
    ...alignColumns(rows),
    ...[...warnings, ...faults].flatMap(formatCause),
    ...(isSuccess ? ['', verdict] : []),
  ].join('\n')
}

function formatCause({ isWarning, message, fix }: ConnectCause): string[] {
  return ['', `${isWarning ? 'Note: ' : 'Cause:'} ${message}`, `Fix:   ${fix}`]
}
