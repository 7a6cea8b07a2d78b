/**
 * `navstar networks` lists and edits the cluster's overlay networks through the local daemon. The
 * command only converts its flags to JSON; the daemon validates the values.
 */
import type {
  NetworkDetailsView,
  NetworksView,
  NetworkView,
  NodeWithSubnetLeases,
} from '../../api/routes/networks.ts'
import {
  API_CLIENT_FLAGS,
  alignColumns,
  type CliCommand,
  callDaemonApi,
  type ParsedArgs,
  printTextOrJson,
} from '../command.ts'
import { appendQueryString, runFetchAndPrintCommand, WATCH_FLAG } from '../watch.ts'

export const networksCommand: CliCommand = {
  name: 'networks',
  summary: 'List, show, add, change or remove overlay networks, for the whole cluster',
  description: [
    'Uses the running daemon of any node; changes reach all nodes within a second.',
    '',
    'list          Lists all networks. Exits with 1 if they have a problem.',
    'show NAME     Which nodes own which addresses, how many are used, and whether this node can reach them.',
    'add NAME      Needs --subnet CIDR/SUBNETLENGTH: each node leases subnets of that length from the CIDR, e.g.',
    '              navstar networks add web --subnet 10.7.0.0/16/24,fd07::/64/80 --isolated yes',
    'set NAME      Changes the given settings; subnets and encryption only while no container uses the network.',
    '              If the option networks defines the network, make the same change there.',
    'remove NAME   Refused while containers use it, unless you pass --force, which disconnects them.',
  ].join('\n'),
  operands: ['', 'list', 'show NAME', 'add NAME', 'set NAME', 'remove NAME'],
  flags: [
    {
      name: 'subnet',
      placeholder: 'CIDR/SUBNETLENGTH,…',
      help: 'The network’s address ranges, one per family',
    },
    { name: 'mtu', placeholder: 'BYTES|auto', help: 'The MTU of container interfaces' },
    { name: 'isolated', placeholder: 'yes|no', help: 'Block traffic to and from other networks' },
    {
      name: 'allow',
      placeholder: 'NAME,…|none',
      help: 'Networks that are exempt from isolation',
    },
    { name: 'encrypted', placeholder: 'yes|no', help: 'Encrypt traffic between nodes' },
    {
      name: 'fast-path',
      placeholder: 'yes|no',
      help: 'With no, the network’s traffic passes the hosts’ firewalls like any other',
    },
    { name: 'force', help: 'Remove the network even if it is in use' },
    { ...WATCH_FLAG, forms: ['', 'list', 'show NAME'] },
    ...API_CLIENT_FLAGS,
  ],
  run,
}

/** Maps each flag of `navstar networks` to the JSON field that it sets in a network definition. */
const FIELDS: Readonly<Record<string, { readonly field: string; parse(text: string): unknown }>> = {
  subnet: { field: 'subnets', parse: parseList },
  mtu: { field: 'mtu', parse: (text) => (text === 'auto' ? null : Number(text)) },
  isolated: { field: 'isolated', parse: parseYesNo },
  allow: { field: 'allow', parse: parseList },
  encrypted: { field: 'encrypted', parse: parseYesNo },
  'fast-path': { field: 'fastPath', parse: parseYesNo },
}

async function run(args: ParsedArgs): Promise<number> {
  const [action, name = ''] = args.operands
  const post = <View>(body: object) =>
    callDaemonApi<View>(args, `networks/${action}`, { body, timeoutMs: 30_000 })
  switch (action) {
    case 'show': {
      const fetch = () =>
        callDaemonApi<NetworkDetailsView>(args, appendQueryString('networks/show', { name }))
      return runFetchAndPrintCommand(args, { fetch: fetch, format: detailsText })
    }
    case 'add': {
      const definition = Object.entries({ name, ...parseFields(args) }).filter(
        ([, field]) => field !== null,
      )
      const view = await post<NetworkView>(Object.fromEntries(definition))
      printTextOrJson(
        args,
        view,
        ({ id }) => `network ${name} is added; all nodes will apply this shortly (${id})`,
      )
      return 0
    }
    case 'set': {
      const view = await post<NetworkView>({ name, fields: parseFields(args) })
      printTextOrJson(args, view, () => `network ${name} is changed`)
      return 0
    }
    case 'remove': {
      const view = await post({ name, isForced: args.switches.has('force') })
      printTextOrJson(
        args,
        view,
        () => `network ${name} is removed; all nodes will apply this shortly`,
      )
      return 0
    }
    default:
      return runFetchAndPrintCommand(args, {
        fetch: () => callDaemonApi<NetworksView>(args, 'networks'),
        format: networksText,
        isHealthy: ({ problems }) => problems.length === 0,
      })
  }
}

/** Converts the command-line flags to the JSON fields of an overlay network's definition. */
function parseFields({ values }: ParsedArgs): Readonly<Record<string, unknown>> {
  const fields = Object.entries(FIELDS).flatMap(([flag, { field, parse }]) => {
    const text = values[flag]
    return text === undefined ? [] : [[field, parse(text)]]
  })
  return Object.fromEntries(fields)
}

function parseList(text: string): readonly string[] {
  return text === 'none' ? [] : text.split(',').map((part) => part.trim())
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
  const problemLines = problems.map(
    ({ code, message, hint }) => `problem ${code}: ${message}\n  hint: ${hint}`,
  )
  return [...note, ...alignColumns([headings, ...rows]), ...problemLines].join('\n')
}

/** Formats the output of `navstar networks show`: a heading, then one row per leased subnet. */
function detailsText({ network, nodes }: NetworkDetailsView): string {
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

function nodeRows(node: NodeWithSubnetLeases): string[][] {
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

function optionsText({ mtu, isolated, allow = [], encrypted, fastPath }: NetworkView): string {
  const options = [
    isolated && 'isolated',
    allow.length > 0 && `allows ${allow.join(' ')}`,
    encrypted && 'encrypted',
    fastPath === false && 'no fast path',
    mtu !== undefined && `mtu ${mtu}`,
  ]
  return options.filter(Boolean).join(', ')
}
