/** The options for finding the local Nomad client and for authenticating to it. */
import { createPrivateKey } from 'node:crypto'
import { resolve } from 'node:path'
import type { NomadOptions } from '../discovery/config.ts'
import { parseAgentUrl, parseUser } from './mesos-options.ts'
import {
  type Prerequisite,
  readCertificates,
  readSecret,
  redactSecret,
  redactUrl,
  rejectValue,
  type SectionOptions,
} from './option.ts'

export const NOMAD_OPTIONS: SectionOptions<NomadOptions> = {
  url: {
    name: 'nomad',
    placeholder: 'auto|URL|none',
    redact: redactUrl,
    help: 'This node’s Nomad client; auto: detect it; none: do not use one',
    defaultText: 'auto',
    parse: parseAgentUrl,
  },
  token: {
    name: 'nomad-token',
    placeholder: 'FILE|TOKEN',
    redact: redactSecret,
    help: 'ACL token for Nomad, with read access to the agent, nodes and jobs',
    example: '/etc/navstar/nomad-token',
    parse: (text) => {
      const token = readSecret(text)
      return /^[!-~]+$/.test(token) ? token : rejectValue('expected a secret id')
    },
  },
  caPem: {
    name: 'nomad-ca',
    placeholder: 'FILE',
    help: 'CA certificates (PEM) of Nomad; with them, auto uses https',
    example: '/etc/nomad.d/nomad-agent-ca.pem',
    parse: readCertificates,
  },
  certificatePem: {
    name: 'nomad-cert',
    placeholder: 'FILE',
    help: 'Client certificate (PEM), if Nomad has verify_https_client',
    example: '/etc/navstar/global-cli-nomad.pem',
    parse: readCertificates,
  },
  keyPem: {
    name: 'nomad-key',
    placeholder: 'FILE',
    help: 'The private key (PEM) of nomad-cert',
    example: '/etc/navstar/global-cli-nomad-key.pem',
    parse: (path) => {
      const pem = readSecret(resolve(path))
      createPrivateKey(pem) // This throws if the file holds no key.
      return pem
    },
  },
  agentUids: {
    name: 'nomad-user',
    placeholder: 'USER',
    help: 'The user that this node’s Nomad client runs as, if it is not root',
    example: 'nomad',
    parse: (text) => [parseUser(text)],
  },
}

export const NOMAD_PREREQUISITES: readonly Prerequisite[] = [
  ['nomad-cert', 'nomad-key'],
  ['nomad-key', 'nomad-cert'],
]
