/**
 * `navstar compose` gives a Compose project networks and names that span the cluster's hosts (ADR 46).
 * It starts no containers.
 */
import { constants } from 'node:fs'
import { access, readFile, rm } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import type { NetworksView, NetworkView, ProjectView } from '../../api/routes/networks.ts'
import type { StatusView } from '../../api/routes/status-view.ts'
import { NavstarError } from '../../base/errors.ts'
import { readOptionalFile, replaceFile } from '../../base/files.ts'
import { escapeControls, formatCount, formatList } from '../../base/text.ts'
import { formatInputLine } from '../../discovery/discovery.ts'
import { RESOLVER_IPS } from '../../dns/config.ts'
import { toDnsLabel } from '../../model/dns-name.ts'
import { RESERVED_NAMESPACES } from '../../model/task.ts'
import type { ProjectNetwork, ProjectRequest } from '../../overlay/overlay.ts'
import {
  CLIENT_FLAGS,
  type CliCommand,
  type CliFlag,
  type CliGroup,
  callDaemonApi,
  loadConfig,
  type ParsedArgs,
} from '../command.ts'
import { type ComposeProject, readComposeProject } from '../compose/config.ts'
import { findProjectFiles, type ProjectFiles } from '../compose/files.ts'
import { listObstacles } from '../compose/obstacles.ts'
import { formatOverride, isGenerated, isUnedited } from '../compose/override.ts'
import { groupServices, planNetworks } from '../compose/plan.ts'
import { confirmIfRefused, requireConsent, YES_FLAG } from '../confirm.ts'
import { formatSection, formatTable } from '../format.ts'
import { assertNonePending, describeHosts, waitForHosts } from '../network-hosts.ts'
import { runViewCommand, VIEW_FLAGS } from '../watch.ts'

const FILE_FLAGS: readonly CliFlag[] = [
  {
    name: 'file',
    short: 'f',
    placeholder: 'FILE',
    isRepeatable: true,
    help: 'A Compose file, as for docker compose; can be repeated',
  },
  {
    name: 'project-name',
    short: 'p',
    placeholder: 'NAME',
    help: 'The project, as for docker compose',
  },
  {
    name: 'env-file',
    placeholder: 'FILE',
    isRepeatable: true,
    help: 'A file of variables, as for docker compose; can be repeated',
  },
  {
    name: 'output',
    placeholder: 'FILE',
    help: 'The generated file',
    defaultText: 'compose.override.yaml',
  },
]
const FLAGS = [...FILE_FLAGS, YES_FLAG, ...CLIENT_FLAGS.filter(({ name }) => name !== 'json')]

const listCommand: CliCommand = {
  name: 'compose list',
  summary: 'List the projects and their networks',
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: async () => ({ networks: await fetchProjectNetworks(args) }),
      format: ({ networks }) => formatProjects(networks),
    }),
}

export const composeGroup: CliGroup = {
  name: 'compose',
  summary: 'Let a Compose project run across hosts',
  defaultCommand: listCommand,
  commands: [
    {
      name: 'compose init',
      summary: 'Create a project’s networks on all hosts, and write compose.override.yaml',
      description: [
        'Run it next to compose.yaml, and again after you change the services or their networks. It shows the',
        'changes, names the keys that cannot span hosts, and returns when the reachable hosts are ready.',
        'Copy both files to each host, and list the services that it runs:',
        '',
        "  printf '\\nCOMPOSE_PROFILES=web,proxy\\n' >>.env",
        '  docker compose up -d',
      ].join('\n'),
      flags: FLAGS,
      run: init,
    },
    listCommand,
    {
      name: 'compose remove',
      summary: 'Remove a project’s networks from all hosts',
      description: [
        'Without PROJECT, it removes the project in this directory, and its generated file unless another project',
        'uses it. Asks first if containers use the networks, because they are disconnected.',
      ].join('\n'),
      operands: ['', 'PROJECT'],
      flags: FLAGS.map((flag) => (FILE_FLAGS.includes(flag) ? { ...flag, forms: [''] } : flag)),
      run: remove,
    },
  ],
}

async function readProject({ values }: ParsedArgs) {
  const files = await findProjectFiles(values['file']?.split('\n') ?? [], values['output'])
  const flags = ['project-name', 'env-file'].flatMap(
    (name) => values[name]?.split('\n').flatMap((value) => [`--${name}`, value]) ?? [],
  )
  return { files, flags, project: await readComposeProject(files.inputs, { flags }) }
}

async function fetchProjectNetworks(
  args: ParsedArgs,
  name?: string,
): Promise<readonly NetworkView[]> {
  const { networks } = await callDaemonApi<NetworksView>(args, 'networks')
  return networks.filter(({ project }) => project && (name === undefined || project.name === name))
}

function setProject(args: ParsedArgs, body: ProjectRequest): Promise<ProjectView> {
  return callDaemonApi(args, 'networks/project', { body, timeoutMs: 30_000 })
}

function print(lines: readonly string[]): void {
  console.log(escapeControls(lines.join('\n')))
}

async function init(args: ParsedArgs): Promise<number> {
  const { files, flags, project } = await readProject(args)
  const { name } = project
  const networks = planNetworks(project)
  assertUsable(project, networks)
  const { state } = await fetchMemberStatus(args)
  const { resolver, domain } = await readResolver(args)
  const inputs = await Promise.all(
    files.inputs.map(async (path) => formatInputLine(basename(path), await readFile(path, 'utf8'))),
  )
  const text = formatOverride(project, { resolver, stateDirectory: state.directory }, inputs)
  const before = await readOutput(files)
  await readComposeProject(files.inputs, { flags, extra: text })
  const changes = [
    ...describeChanges(project, networks, await fetchProjectNetworks(args, name)),
    ...(text === before ? [] : [`${before === undefined ? 'write' : 'replace'} ${files.output}`]),
  ]
  print([
    changes.length > 0
      ? `For project ${name}, this command will:`
      : `Project ${name} is up to date.`,
    ...changes.map((change) => `  ${change}`),
    ...formatSection('These keys cannot span hosts', listObstacles(project)),
  ])
  if (changes.length > 0) await requireConsent(args, 'Apply these changes?')
  await setProject(args, { name, networks })
  if (text !== before) await replaceFile(files.output, text, 0o644)
  const hosts = await waitForHosts(
    args,
    networks.map((each) => each.name),
    { isDockerOnly: true },
  )
  print(['', ...describeHosts(hosts)])
  assertNonePending(hosts)
  print(describeNextSteps(project, { files, domain, flags }))
  return 0
}

/** @throws NavstarError `PROJECT_INVALID` */
function assertUsable({ name }: ComposeProject, networks: readonly ProjectNetwork[]): void {
  const attempt = `prepare project ${name}`
  if (RESERVED_NAMESPACES.includes(toDnsLabel(name)) || name.length > 63)
    throw new NavstarError('PROJECT_INVALID', {
      attempt,
      cause:
        name.length > 63
          ? 'its name is too long for DNS'
          : `names that end in .${name} are reserved`,
      hint: 'Compose takes the name from the directory. Add a line such as `name: shop` to the Compose file.',
    })
  if (networks.length === 0)
    throw new NavstarError('PROJECT_INVALID', {
      attempt,
      cause:
        'each of its services has a network_mode, or only networks that are external or no bridges',
      hint: 'Remove `external: true` or `network_mode` for the services that should reach each other across hosts.',
    })
}

/** @throws NavstarError `ADMIN_UNREACHABLE`, as on a developer's machine */
function fetchMemberStatus(args: ParsedArgs): Promise<StatusView> {
  return callDaemonApi<StatusView>(args, 'status').catch((error: unknown) => {
    if (!(error instanceof NavstarError) || error.code !== 'ADMIN_UNREACHABLE') throw error
    throw new NavstarError('ADMIN_UNREACHABLE', {
      attempt: 'create the project’s networks',
      cause: 'this machine is in no cluster, or its daemon is stopped',
      hint: 'Run the command on a host of the cluster. If this is one, see systemctl status navstar.',
    })
  })
}

/** @throws NavstarError `CONFIG_INVALID` if the host serves no cluster domain */
async function readResolver(args: ParsedArgs): Promise<{ resolver: string; domain: string }> {
  const { listen, domain } = (await loadConfig(args)).dns
  const resolver = RESOLVER_IPS.find((address) => listen.includes(`${address}:53`))
  if (resolver !== undefined && domain !== undefined) return { resolver, domain }
  throw new NavstarError('CONFIG_INVALID', {
    attempt: 'name the project’s services',
    cause: domain ? `dns-listen lacks ${RESOLVER_IPS[0]}:53` : 'dns-domain is not set',
    hint: 'Set it on every node. `navstar init` does that for a new cluster.',
  })
}

/**
 * Returns the current text of the file to be written.
 *
 * @throws NavstarError `PROJECT_INVALID` if navstar may not write it
 */
async function readOutput({ inputs, output }: ProjectFiles): Promise<string | undefined> {
  const attempt = `write ${output}`
  const text = await readOptionalFile(output)
  if (text !== undefined && !isUnedited(text)) {
    throw new NavstarError('PROJECT_INVALID', {
      attempt,
      cause: isGenerated(text) ? 'someone has edited it' : 'navstar did not write that file',
      hint: isGenerated(text)
        ? `Move the edits to ${inputs[0]}, remove ${output}, and repeat the command.`
        : `Choose another file: navstar compose init -f ${inputs.join(' -f ')} --output compose.navstar.yaml`,
    })
  }
  await access(dirname(output), constants.W_OK).catch((cause: unknown) => {
    throw new NavstarError('PROJECT_INVALID', {
      attempt,
      cause,
      hint: 'Choose another file with --output.',
    })
  })
  return text
}

function describeChanges(
  project: ComposeProject,
  wanted: readonly ProjectNetwork[],
  existing: readonly NetworkView[],
): readonly string[] {
  const groups = groupServices(project)
  const own = wanted.flatMap(({ name, project: settings, allow = [], internal, ipv6 }, at) => {
    const found = existing.find((each) => each.name === name)
    const services = formatList(groups[at]?.services ?? [], 8)
    if (found === undefined)
      return `create the ${internal ? 'internal ' : ''}network ${name} on all hosts, for ${services}`
    const lost = found.project?.names.filter((each) => !settings.names.includes(each)) ?? []
    const isSame =
      JSON.stringify(found.project) === JSON.stringify(settings) &&
      allow.every((each) => found.allow?.includes(each)) &&
      [!found.internal, found.subnets.length < 2].join() === [!internal, !ipv6].join()
    const loss = lost.length > 0 ? `, and no longer for ${formatList(lost, 8)}` : ''
    return isSame ? [] : `change the network ${name}, for ${services}${loss}`
  })
  const obsolete = existing.filter(({ name }) => !wanted.some((each) => each.name === name))
  return [
    ...own,
    ...obsolete.map(({ name, used }) =>
      used > 0
        ? `keep the network ${name} for its ${formatCount(used, 'container')}; repeat the command after they have moved`
        : `remove the network ${name}`,
    ),
  ]
}

function describeNextSteps(
  { name, services }: ComposeProject,
  { files, domain, flags }: { files: ProjectFiles; domain: string; flags: readonly string[] },
): readonly string[] {
  const paths = [...files.inputs, files.output]
  const fileFlags = files.isDefault ? [] : paths.map((path) => `-f ${path}`)
  const names = Object.keys(services).filter((each) => services[each]?.profiles.length === 0)
  const variables = flags.includes('--env-file')
    ? flags.at(-1)
    : join(dirname(paths[0] ?? ''), '.env')
  return [
    '',
    `Copy ${paths.join(' and ')} to each host. There, keep the services that it should run in this list:`,
    // The file may lack its last line break.
    `  printf '\\nCOMPOSE_PROFILES=${names}\\n' >>${variables}`,
    `  ${['docker compose', ...flags, ...fileFlags].join(' ')} up -d`,
    `Hosts reach a service as SERVICE.${name}.${domain}. The project must be called ${name} on every host.`,
  ]
}

async function remove(args: ParsedArgs): Promise<number> {
  const [operand] = args.operands
  const local = operand === undefined ? await readProject(args) : undefined
  const name = operand ?? local?.project.name ?? ''
  const all = await fetchProjectNetworks(args)
  const networks = all.filter(({ project }) => project?.name === name)
  const text = local && (await readOptionalFile(local.files.output))
  const isShared = local && hasTwin(local.project, all)
  const file = text && isUnedited(text) && !isShared ? local?.files.output : undefined
  if (networks.length === 0 && file === undefined)
    throw new NavstarError('PROJECT_INVALID', {
      attempt: `remove project ${name}`,
      cause: 'the cluster has no such project',
      hint: 'See navstar compose list.',
    })
  await confirmIfRefused(args, 'NETWORK_IN_USE', (isForced) =>
    setProject(args, { name, networks: [], isForced }),
  )
  if (file !== undefined) await rm(file)
  print([
    ...networks.map((each) => `removed network ${each.name}`),
    ...(file ? [`removed ${file}`] : []),
  ])
  return 0
}

/** True if another project has the same networks and services, and so probably uses the same files. */
function hasTwin(own: ComposeProject, all: readonly NetworkView[]): boolean {
  const others = new Set(all.flatMap(({ project }) => project?.name ?? []))
  others.delete(own.name)
  const exists = ({ name, project }: ProjectNetwork) =>
    all.some((each) => each.name === name && String(each.project?.names) === String(project.names))
  return [...others].some((name) => planNetworks({ ...own, name }).every(exists))
}

function formatProjects(networks: readonly NetworkView[]): string {
  if (networks.length === 0)
    return 'There are no projects. Run navstar compose init next to a Compose file.'
  const rows = networks.map(({ project, name, subnets, nodes, used }) => [
    project?.name ?? '',
    name,
    subnets.join(' '),
    String(nodes),
    String(used),
    formatList(project?.names ?? [], 6),
  ])
  return formatTable(['project', 'network', 'subnets', 'nodes', 'containers', 'names'], rows).join(
    '\n',
  )
}
