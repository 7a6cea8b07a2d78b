/** Generates the package's `config.example.yaml` from the definitions of the options. */
import { stringify } from 'yaml'
import { API_OPTIONS, CATALOG_OPTIONS } from '../src/config/api-options.ts'
import { GOSSIP_OPTIONS, SEED_OPTIONS } from '../src/config/gossip-options.ts'
import { INGRESS_OPTIONS } from '../src/config/ingress-options.ts'
import { MESOS_CREDENTIAL_OPTIONS, MESOS_OPTIONS } from '../src/config/mesos-options.ts'
import { NOMAD_OPTIONS } from '../src/config/nomad-options.ts'
import type { ConfigOption } from '../src/config/option.ts'
import {
  DNS_OPTIONS,
  GENERAL_OPTIONS,
  L4LB_OPTIONS,
  SOURCE_OPTIONS,
} from '../src/config/options.ts'
import { CNI_OPTIONS, OVERLAY_OPTIONS, VTEP_OPTIONS } from '../src/config/overlay-options.ts'

const INTRODUCTION = `# A sample of /etc/navstar/config.yaml with every option. A single host needs none of them, and
# \`navstar init\` and \`navstar join\` write those of a cluster.
#
# Copy the lines that you need, and remove their "#". Then run \`navstar config check\` and
# \`systemctl reload navstar\`. A file that contains a password or a token needs mode 600.
# The manuals are in /opt/navstar/current/docs.
`

const SECTIONS = {
  'This host': [GENERAL_OPTIONS],
  Cluster: [SEED_OPTIONS, GOSSIP_OPTIONS],
  'Virtual IPs': [L4LB_OPTIONS],
  'Published ports': [INGRESS_OPTIONS],
  DNS: [DNS_OPTIONS],
  'Container networks': [OVERLAY_OPTIONS, VTEP_OPTIONS, CNI_OPTIONS],
  'Docker, Podman and the services file': [SOURCE_OPTIONS],
  Mesos: [MESOS_OPTIONS, MESOS_CREDENTIAL_OPTIONS],
  Nomad: [NOMAD_OPTIONS],
  'UI, API and metrics': [API_OPTIONS],
  'Traefik and Prometheus': [CATALOG_OPTIONS],
}

/** Returns a YAML file in which every option is explained and commented out, as `#name: value`. */
export function renderSampleConfig(): string {
  const sections = Object.entries(SECTIONS).flatMap(([title, groups]) => [
    `### ${title}\n`,
    ...groups.flatMap((group) => Object.values<ConfigOption<unknown>>(group)).map(renderOption),
  ])
  return [INTRODUCTION, ...sections].join('\n')
}

function renderOption({ name, help, defaultText, example = '' }: ConfigOption<unknown>): string {
  const text = defaultText ?? example
  // Numbers and JSON are valid YAML already. Other values may need quotes.
  const value = /^(\d+$|\[\{)/.test(text) ? text : stringify(text, { lineWidth: 0 }).trim()
  return `# ${help}. ${defaultText === undefined ? 'Example' : 'Default'}:\n#${name}: ${value}\n`
}
