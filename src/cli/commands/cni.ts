/**
 * `navstar host cni install` links the CNI plugin into a container runtime's plugin directory and writes
 * one configuration file per overlay network. `navstar host cni uninstall` removes both.
 */
import { NavstarError } from '../../base/errors.ts'
import { CNI_PLUGIN_PATH } from '../../base/paths.ts'
import { installCni, readTargets, uninstallCni } from '../../cni/cni.ts'
import { type NetworkName, parseNetworkName } from '../../model/network.ts'
import {
  type CliFlag,
  type CliGroup,
  CONFIG_FLAGS,
  JSON_FLAG,
  loadConfig,
  loadLenientConfig,
  type ParsedArgs,
  printView,
} from '../command.ts'
import { DEFAULT_CNI_DIRECTORIES, setUpCni } from './setup-cni.ts'

const FLAGS: readonly CliFlag[] = [
  {
    name: 'config-directory',
    placeholder: 'DIRECTORY',
    help: 'The runtime’s directory for network configuration files',
    defaultText: DEFAULT_CNI_DIRECTORIES.configDirectory,
  },
  {
    name: 'binary-directory',
    placeholder: 'DIRECTORY',
    help: 'The runtime’s directory for plugin binaries',
    defaultText: DEFAULT_CNI_DIRECTORIES.binaryDirectory,
  },
  {
    name: 'network',
    placeholder: 'NAMES',
    help: 'Comma-separated names of the overlay networks',
    defaultText: 'dcos',
  },
  { name: 'list', help: 'Write plugin lists (.conflist), for podman and containerd' },
  ...CONFIG_FLAGS.filter(({ name }) => ['cni-socket', 'state-directory', 'config'].includes(name)),
  JSON_FLAG,
]

export const cniGroup: CliGroup = {
  name: 'host cni',
  summary: 'Install the plugin that attaches containers to overlay networks',
  commands: [
    {
      name: 'host cni install',
      summary: 'Link to navstar-cni, and write a file per network',
      description: [
        'For Mesos, pass the directories from its flags --network_cni_config_dir and',
        '--network_cni_plugins_dir; for podman and containerd, add --list. It is safe to repeat.',
        'If the daemon uses --cni-socket or --state-directory, pass the same values here.',
      ].join('\n'),
      flags: FLAGS,
      run: (args) => run(args, 'install'),
    },
    {
      name: 'host cni uninstall',
      summary: 'Remove the link and the files',
      flags: FLAGS.filter(({ name }) =>
        ['config-directory', 'binary-directory', 'json'].includes(name),
      ),
      run: (args) => run(args, 'uninstall'),
    },
  ],
  hiddenCommands: [
    {
      name: 'host cni sync',
      summary: 'Update the files that navstar setup gave to Mesos and Nomad',
      description: 'The package runs this command when the networks change or a runtime starts.',
      flags: FLAGS.filter(({ name }) => name === 'config'),
      run: sync,
    },
  ],
}

async function sync(args: ParsedArgs): Promise<number> {
  const { config } = await loadLenientConfig(args)
  const lines = readTargets() ? await setUpCni(args, config, true) : ['Run navstar setup first.']
  console.log(lines.join('\n'))
  return 0
}

async function run(args: ParsedArgs, verb: 'install' | 'uninstall'): Promise<number> {
  const { values, switches } = args
  const directories = {
    configDirectory: values['config-directory'] ?? DEFAULT_CNI_DIRECTORIES.configDirectory,
    binaryDirectory: values['binary-directory'] ?? DEFAULT_CNI_DIRECTORIES.binaryDirectory,
  }
  const paths = await (verb === 'uninstall'
    ? uninstallCni(directories)
    : installCni({
        ...directories,
        executable: CNI_PLUGIN_PATH,
        networks: parseNetworkNames(values['network'] ?? 'dcos'),
        format: switches.has('list') ? 'list' : 'single',
        options: (await loadConfig(args)).cni,
      }))
  printView(args, paths, (all) => all.join('\n'))
  return 0
}

/** Parses a list of network names such as `dcos,dcos6`. @throws NavstarError `USAGE_INVALID` */
function parseNetworkNames(text: string): readonly NetworkName[] {
  return text.split(',').map((name) => {
    const network = parseNetworkName(name)
    if (network === undefined) throw invalid(`${JSON.stringify(name)} is not a valid network name`)
    return network
  })
}

function invalid(cause: string): NavstarError {
  const hint = 'See navstar host cni --help.'
  return new NavstarError('USAGE_INVALID', { attempt: 'navstar host cni install', cause, hint })
}
