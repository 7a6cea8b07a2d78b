/**
 * `navstar networks` lists and edits the cluster's overlay networks through the local daemon. The
 * command only converts its flags to JSON; the daemon validates the values.
 */

import type {
  LeasesView,
  NetworkDetails,
  NetworksView,
  NetworkView,
} from '../../api/routes/networks.ts'
import { NavstarError } from '../../base/errors.ts'
import type { TaskList } from '../../model/cluster-view.ts'
import {
  alignColumns,
  CLIENT_FLAGS,
  type CliCommand,
  type CliFlag,
  type CliGroup,
  callDaemonApi,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { confirmIfRefused, YES_FLAG } from '../confirm.ts'
import { formatMissing, formatProblems, formatSection, formatTable } from '../format.ts'
import { fetchNetworkName } from '../names.ts'
import { assertNonePending, describeHosts, waitForHosts } from '../network-hosts.ts'
import { runViewCommand, VIEW_FLAGS, withQuery } from '../watch.ts'

const DEFINITION_FLAGS: readonly CliFlag[] = [
  {
    name: 'subnet',
    placeholder: 'CIDR/SUBNETLENGTH,…',
    help: 'The network’s address ranges, one per family',
  },
  { name: 'mtu', placeholder: 'BYTES|auto', help: 'The MTU of container interfaces' },
  { name: 'isolated', placeholder: 'yes|no', help: 'Block traffic to and from other networks' },
  { name: 'allow', placeholder: 'NAME,…', help: 'Let these networks connect to this one' },
  {
    name: 'internal',
    placeholder: 'yes|no',
    help: 'Block traffic to machines outside the cluster',
  },
  {
    name: 'fast-path',
    placeholder: 'yes|no',
    help: 'With no, the network’s traffic passes the hosts’ firewalls like any other',
  },
  ...CLIENT_FLAGS,
]

const listNetworksCommand: CliCommand = {
  name: 'networks list',
  summary: 'List all networks',
  description: 'Exits with 1 if they have a problem.',
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => callDaemonApi<NetworksView>(args, 'networks'),
      format: networksText,
      isHealthy: ({ problems }) => problems.length === 0,
    }),
}

export const networksGroup: CliGroup = {
  name: 'networks',
  summary: 'List, show, add, change or remove overlay networks',
  description: [
    'Uses the running daemon of any node; changes reach all nodes within a second.',
    'NETWORK is the name, the id or an address range of a network.',
  ].join('\n'),
  defaultCommand: listNetworksCommand,
  commands: [
    listNetworksCommand,
    {
      name: 'networks show',
      summary: 'Show which nodes own which addresses, and how many are used',
      operands: ['NETWORK'],
      flags: VIEW_FLAGS,
      run: show,
    },
    {
      name: 'networks add',
      summary: 'Add a network',
      description: [
        'Needs --subnet CIDR/SUBNETLENGTH: each node leases subnets of that length from the CIDR.',
        'Returns when the reachable Docker hosts have the network.',
        '',
        '  navstar networks add web --subnet 10.7.0.0/16/24,fd07::/64/80 --isolated yes',
      ].join('\n'),
      operands: ['NAME'],
      flags: DEFINITION_FLAGS,
      run: add,
    },
    {
      name: 'networks set',
      summary: 'Change the settings of a network',
      description: [
        'Subnets can change only while no container uses the network. If the option networks',
        'defines the network, make the same change there.',
      ].join('\n'),
      operands: ['NETWORK'],
      flags: [
        { name: 'disallow', placeholder: 'NAME,…', help: 'Undo --allow for these networks' },
        ...DEFINITION_FLAGS,
      ],
      run: set,
    },
    {
      name: 'networks remove',
      summary: 'Remove a network',
      description: 'Asks first if containers use it, because they are disconnected.',
      operands: ['NETWORK'],
      flags: [YES_FLAG, ...CLIENT_FLAGS],
      run: remove,
    },
  ],
}

/** Maps each flag of `navstar networks` to the JSON field that it sets in a network definition. */
const FIELDS: Readonly<Record<string, { readonly field: string; parse(text: string): unknown }>> = {
  subnet: { field: 'subnets', parse: parseList },
  mtu: { field: 'mtu', parse: (text) => (text === 'auto' ? null : Number(text)) },
  isolated: { field: 'isolated', parse: parseYesNo },
  allow: { field: 'allow', parse: parseList },
  internal: { field: 'internal', parse: parseYesNo },
  'fast-path': { field: 'fastPath', parse: parseYesNo },
}

function post(args: ParsedArgs, verb: string, body: object): Promise<NetworkView> {
  return callDaemonApi(args, `networks/${verb}`, { body, timeoutMs: 30_000 })
}

async function show(args: ParsedArgs): Promise<number> {
  const fetch = async () => {
    const name = await fetchNetworkName(args, args.operands[0] ?? '')
    const view = await callDaemonApi<NetworkDetails>(args, withQuery('networks/show', { name }))
    const path = withQuery('cluster/tasks', { network: name })
    return {
      ...view,
      containers: await callDaemonApi<TaskList>(args, path),
    }
  }
  return runViewCommand(args, {
    fetch,
    format: (view) => [detailsText(view), ...formatContainers(view.containers)].join('\n'),
  })
}

function formatContainers(view: TaskList): string[] {
  const rows = view.tasks.map(({ name, host, addresses, id }) => [
    name,
    host,
    addresses.join(', '),
    id,
  ])
  const rest = view.total > rows.length ? [`and ${view.total - rows.length} more`] : []
  return formatSection('Containers', [
    ...formatTable(['name', 'host', 'addresses', 'id'], rows),
    ...rest,
    ...formatMissing(view.missing),
  ])
}

async function add(args: ParsedArgs): Promise<number> {
  const [name] = args.operands
  const fields = Object.entries({ name, ...parseFields(args) }).filter(([, each]) => each !== null)
  const view = await post(args, 'add', Object.fromEntries(fields))
  const hosts = await waitForHosts(args, [view.name])
  printView(args, view, () => [`network ${name} is added`, ...describeHosts(hosts)].join('\n'))
  assertNonePending(hosts)
  return 0
}

async function set(args: ParsedArgs): Promise<number> {
  const name = await fetchNetworkName(args, args.operands[0] ?? '')
  const fields = { ...parseFields(args), ...(await updateAllowed(args, name)) }
  const view = await post(args, 'set', { name, fields })
  printView(args, view, () => `network ${name} is changed: ${optionsText(view) || 'no options'}`)
  return 0
}

/** Returns the network's new list of allowed networks, if a flag changes it. */
async function updateAllowed(args: ParsedArgs, name: string): Promise<{ allow?: string[] }> {
  const [added, removed] = [parseList(args.values['allow']), parseList(args.values['disallow'])]
  if (added.length + removed.length === 0) return {}
  const path = withQuery('networks/show', { name })
  const { allow = [] } = (await callDaemonApi<NetworkDetails>(args, path)).network
  const unknown = removed.find((each) => !allow.includes(each))
  if (unknown !== undefined)
    throw new NavstarError('USAGE_INVALID', {
      attempt: `change network ${name}`,
      cause: `it does not allow ${unknown}`,
      hint: 'The server’s network allows that of the client. See navstar networks list.',
    })
  return { allow: [...new Set([...allow, ...added]).difference(new Set(removed))] }
}

async function remove(args: ParsedArgs): Promise<number> {
  const name = await fetchNetworkName(args, args.operands[0] ?? '')
  const view = await confirmIfRefused(args, 'NETWORK_IN_USE', (isForced) =>
    post(args, 'remove', { name, isForced }),
  )
  printView(args, view, () => `network ${name} is removed; all nodes will apply this shortly`)
  return 0
}

/** Converts the command-line flags to the JSON fields of an overlay network's definition. */
function parseFields({ values }: ParsedArgs): Readonly<Record<string, unknown>> {
  const fields = Object.entries(FIELDS).flatMap(([flag, { field, parse }]) => {
    const text = values[flag]
    return text === undefined ? [] : [[field, parse(text)]]
  })
  return Object.fromEntries(fields)
}

function parseList(text: string | undefined): readonly string[] {
  return text?.split(',').map((part) => part.trim()) ?? []
}

/**
 * Parses a yes/no flag value, also in the spellings of JSON and of the options. Other text is
 * returned unchanged, so that the daemon rejects it with an error that names the field.
 */
function parseYesNo(text: string): boolean | string {
  if (['yes', 'true', 'on'].includes(text)) return true
  return ['no', 'false', 'off'].includes(text) ? false : text
}

function networksText({ isComplete, networks, problems }: NetworksView): string {
  const note = isComplete
    ? []
    : ['the allocation store has not responded yet; showing the last known networks']
  const headings = ['network', 'subnets', 'nodes', 'used', 'options']
  const rows = networks.map((network) => [
    network.name,
    network.subnets.join(' '),
    String(network.nodes),
    String(network.used),
    optionsText(network),
  ])
  return [...note, ...alignColumns([headings, ...rows]), ...formatProblems(problems)].join('\n')
}

/** Formats the output of `navstar networks show`: a heading, then one row per leased subnet. */
function detailsText({ network, nodes }: NetworkDetails): string {
  const head = `network ${network.name}  ${network.subnets.join(' ')}  ${optionsText(network)}`
  const headings = [
    '  node',
    'address',
    'vtep',
    'subnet',
    'used',
    'leaked',
    'free',
    'in the kernel',
  ]
  const rows = nodes.flatMap(nodeRows)
  const lines =
    rows.length === 0
      ? ['  no node leases a subnet of this network']
      : alignColumns([headings, ...rows])
  return [head.trimEnd(), ...lines].join('\n')
}

function nodeRows(node: LeasesView): string[][] {
  return node.leases.map(({ subnets, used, leaked, free }) => [
    `${node.isSelf ? '*' : ' '} ${node.id.slice(0, 8)}`,
    node.address ?? '-',
    node.vtep ?? '-',
    subnets.join(' '),
    used?.toString() ?? '?',
    leaked?.toString() ?? '?',
    free?.toString() ?? '?',
    node.isProgrammed ? 'yes' : 'not yet',
  ])
}

function optionsText({ mtu, isolated, allow = [], internal, fastPath }: NetworkView): string {
  const options = [
    isolated && 'isolated',
    allow.length > 0 && `allows ${allow.join(' ')}`,
    internal && 'internal',
    fastPath === false && 'no fast path',
    mtu !== undefined && `mtu ${mtu}`,
  ]
  return options.filter(Boolean).join(', ')
}
