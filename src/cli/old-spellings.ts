/**
 * The top-level commands of earlier releases. Scripts and the installers of those releases still run
 * them, so each keeps its exit codes and its JSON. The help, the manuals and shell completion omit
 * them. Most are a current command under another name; the others choose one by their arguments.
 */
import { RUNS_FROM_RELEASE_PACKAGE } from '../base/paths.ts'
import { type CliCommand, type CliEntry, type CliFlag, printUsageError } from './command.ts'

const dataplane = async () => (await import('./commands/dataplane.ts')).dataplaneGroup
const showService = async () => (await import('./commands/services.ts')).showServiceCommand

const OLD_COMMANDS: ReadonlyMap<string, () => Promise<CliEntry | undefined>> = new Map(
  Object.entries({
    backends: showService,
    certify: async () => (await import('./commands/keys.ts')).certifyNodeCommand,
    cni: async () => (await import('./commands/cni.ts')).cniGroup,
    dataplane,
    drain: loadDrain,
    explain: loadExplain,
    identity: async () => (await import('./commands/keys.ts')).nodeIdentityCommand,
    keys: loadKeys,
    leave: async () => (await import('./commands/nodes.ts')).leaveClusterCommand,
    mesos: loadMesos,
    network: async () => (await import('./commands/networks.ts')).networksGroup,
    plan: async () => (await import('./commands/dataplane.ts')).planKernelChangesCommand,
    plane: dataplane,
    ready: async () => (await import('./commands/check.ts')).readinessCheckCommand,
    reset: async () => (await import('./commands/reset.ts')).resetKernelStateCommand,
    resolvconf: loadResolvconf,
    rollback: async () =>
      RUNS_FROM_RELEASE_PACKAGE
        ? (await import('./commands/rollback.ts')).rollbackCommand
        : undefined,
    store: async () => (await import('./commands/store.ts')).storeGroup,
    'support-bundle': async () =>
      (await import('./commands/support-bundle.ts')).supportBundleCommand,
    tokens: async () => (await import('./commands/tokens.ts')).tokensGroup,
    undrain: async () => (await import('./commands/drain.ts')).undrainNodeCommand,
    vips: async () => (await import('./commands/vips.ts')).vipsCommand,
  }),
)

/** Returns the command that an earlier release called `word`, if there was one. */
export async function loadOldCommand(word: string): Promise<CliEntry | undefined> {
  return OLD_COMMANDS.get(word)?.()
}

function hiddenFlag(name: string, placeholder?: string): CliFlag {
  return { name, help: '', isHidden: true, ...(placeholder && { placeholder }) }
}

/** Restricts the named flags to one pattern of positional arguments. */
function restrict(flags: readonly CliFlag[], names: readonly string[], form: string): CliFlag[] {
  return flags.map((flag) => (names.includes(flag.name) ? { ...flag, forms: [form] } : flag))
}

/** `drain` listed the drains, and `drain TARGET` drained a node or a backend. */
async function loadDrain(): Promise<CliCommand> {
  const { drainNodeCommand: drain, listDrainsCommand: list } = await import('./commands/drain.ts')
  const watch = list.flags.filter(({ name }) => name === 'watch')
  return {
    ...drain,
    operands: ['', 'NODE'],
    flags: [...restrict(drain.flags, ['yes', 'wait'], 'NODE'), ...restrict(watch, ['watch'], '')],
    run: (args) => (args.operands.length === 0 ? list : drain).run(args),
  }
}

/** `explain NAME` showed a service, and `explain FROM TO` a packet. */
async function loadExplain(): Promise<CliCommand> {
  const { explainPacketCommand: packet } = await import('./commands/explain.ts')
  return {
    ...packet,
    operands: ['NAME', 'FROM TO'],
    flags: restrict(packet.flags, ['udp'], 'FROM TO'),
    run: async (args) => (args.operands.length === 1 ? await showService() : packet).run(args),
  }
}

/** `mesos --explain TASK` showed a task. */
async function loadMesos(): Promise<CliCommand> {
  const { showTaskCommand: show } = await import('./commands/tasks.ts')
  return {
    ...show,
    operands: [''],
    flags: [...show.flags, hiddenFlag('explain', 'TASK')],
    run: async (args) => {
      const { explain: task } = args.values
      if (task === undefined) return printUsageError('Which task? Use navstar tasks show TASK.')
      return show.run({ ...args, operands: [task] })
    },
  }
}

async function loadKeys(): Promise<CliCommand> {
  const { keysGroup, listKeysCommand } = await import('./commands/keys.ts')
  const flags = [
    hiddenFlag('add'),
    ...['use', 'remove', 'revoke'].map((name) => hiddenFlag(name, 'ID')),
  ]
  return selectByFlag(listKeysCommand, flags, keysGroup.commands)
}

async function loadResolvconf(): Promise<CliCommand> {
  const { resolverGroup, showResolverCommand } = await import('./commands/resolver.ts')
  const verbs = { write: 'install', undo: 'uninstall', keep: 'repair', check: 'check' }
  const flags = Object.entries(verbs).map(([old, verb]) => ({
    ...hiddenFlag(verb),
    aliases: [old],
  }))
  return selectByFlag(showResolverCommand, flags, resolverGroup.commands)
}

/**
 * Builds a command in which a flag stands for the verb of the same name, and the flag's value for the
 * verb's argument. Such a flag also confirms the change. Without one, `fallback` runs.
 */
function selectByFlag(
  fallback: CliCommand,
  flags: readonly CliFlag[],
  commands: readonly CliEntry[],
): CliCommand {
  return {
    ...fallback,
    flags: [...fallback.flags, ...flags],
    run: async (args) => {
      const { values, switches } = args
      const [flag, other] = flags.filter(({ name }) => switches.has(name) || name in values)
      if (other !== undefined) return printUsageError('Make one change at a time.')
      const command = flag && commands.find(({ name }) => name.endsWith(` ${flag.name}`))
      if (flag === undefined || command === undefined || !('run' in command))
        return fallback.run(args)
      const operands = [values[flag.name] ?? []].flat()
      return command.run({ values, operands, switches: new Set([...switches, 'yes']) })
    },
  }
}
