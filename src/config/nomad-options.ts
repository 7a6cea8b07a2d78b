/** The options for finding the local Nomad client and for authenticating to it. */
import { createPrivateKey } from 'node:crypto'
import { resolve } from 'node:path'
import type { NomadOptions } from '../discovery/config.ts'
import { parseAgentUrl, parseUser } from './mesos-options.ts'
import {
  type ConfigOptionPrerequisite,
  type ConfigSectionOptionDefinitions,
  readCertificates,
  readInlineOrFileSecret,
  redactSecret,
  redactUrlCredentials,
  throwInvalidOptionValue,
} from './option.ts'

export const NOMAD_OPTIONS: ConfigSectionOptionDefinitions<NomadOptions> = {
  url: {
    name: 'nomad',
    placeholder: 'auto|URL|none',
    redact: redactUrlCredentials,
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
      const token = readInlineOrFileSecret(text)
      return /^[!-~]+$/.test(token) ? token : throwInvalidOptionValue('expected a secret id')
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
      const pem = readInlineOrFileSecret(resolve(path))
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

export const NOMAD_OPTIONS_REQUIRED_TOGETHER: readonly ConfigOptionPrerequisite[] = [
  ['nomad-cert', 'nomad-key'],
  ['nomad-key', 'nomad-cert'],
]
