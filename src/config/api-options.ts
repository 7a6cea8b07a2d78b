/**
 * The `admin-*` options, which configure the HTTP API. The API always listens on a loopback address
 * and on a Unix socket. Access from another host needs the TLS listener and a token.
 */
import { createPrivateKey, X509Certificate } from 'node:crypto'
import { join, resolve } from 'node:path'
import { errorMessageOf } from '../base/errors.ts'
import { CATALOG_ENDPOINT, type CatalogOptions } from '../catalog/config.ts'
import { GOSSIP_DEFAULTS } from '../gossip/config.ts'
import { type ApiOptions, isValidApiToken } from '../model/api-options.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { isLoopback } from '../model/ip.ts'
import { CATALOG_PREFIXES } from '../model/task.ts'
import { formatEndpoint } from '../model/vip.ts'
import {
  type ConfigOption,
  LIST_SCHEMA,
  type Prerequisite,
  readCertificates,
  readSecret,
  redactSecret,
  rejectValue,
  requireNonEmpty,
  type SectionOptions,
  type SectionParser,
  splitCommaList,
} from './option.ts'

/** The API's default address, the same as dcos-net's. **Source:** dcos-net `apps/dcos_rest` */
export const DEFAULT_API_ADDRESS = '127.0.0.1:62080'

const DEFAULT_API_SOCKET = '/run/navstar/admin.sock'

/**
 * The option that sets the HTTP API's address. The daemon listens on it, and CLI commands connect
 * to it.
 */
export const API_LISTEN_OPTION: ConfigOption<string> = {
  name: 'admin-listen',
  placeholder: 'ADDRESS:PORT',
  help: 'Loopback address for the UI, API and metrics',
  defaultText: DEFAULT_API_ADDRESS,
  parse: (text) => {
    const { address } = parseEndpoint(text) ?? rejectValue('expected ADDRESS:PORT')
    if (isLoopback(address)) return text
    return rejectValue('expected a loopback address; other hosts need TLS: set admin-tls-listen')
  },
}

/**
 * The option that sets the API token. CLI commands send the token with write requests if they
 * cannot open the daemon's Unix socket.
 */
export const API_TOKEN_OPTION: ConfigOption<string> = {
  name: 'admin-token',
  placeholder: 'FILE|TOKEN',
  redact: redactSecret,
  help: 'Token for write access to the API; default: generated, in admin-token of the state directory',
  example: '/etc/navstar/admin-token',
  parse: parseToken,
}

/** The option that sets the API's Unix socket, which CLI commands try before the TCP address. */
export const API_SOCKET_OPTION: ConfigOption<string> = {
  name: 'admin-socket',
  placeholder: 'FILE',
  help: `API socket for root; default: ${DEFAULT_API_SOCKET}, or admin.sock in a custom state-directory`,
  example: DEFAULT_API_SOCKET,
  parse: (text) => resolve(requireNonEmpty(text)),
}

export const API_OPTIONS: SectionOptions<ApiOptions> = {
  listen: API_LISTEN_OPTION,
  socketPath: API_SOCKET_OPTION,
  token: API_TOKEN_OPTION,
  readToken: {
    name: 'admin-read-token',
    placeholder: 'FILE|TOKEN',
    redact: redactSecret,
    help: 'Read-only token for admin-tls-listen, e.g. for Prometheus',
    example: '/etc/navstar/admin-read-token',
    parse: parseToken,
  },
  tlsListen: {
    name: 'admin-tls-listen',
    placeholder: 'ADDRESS:PORT',
    help: 'Address for remote access to the UI, API and metrics, with TLS and a token',
    example: '0.0.0.0:62443',
    parse: (text) => (parseEndpoint(text) ? text : rejectValue('expected ADDRESS:PORT')),
  },
  certificatePem: {
    name: 'admin-tls-certificate',
    placeholder: 'FILE',
    help: 'The certificate (PEM) of admin-tls-listen, followed by its chain',
    example: '/etc/navstar/admin.pem',
    parse: readCertificates,
  },
  keyPem: {
    name: 'admin-tls-key',
    placeholder: 'FILE',
    redact: redactSecret,
    help: 'The private key (PEM) of admin-tls-certificate',
    example: '/etc/navstar/admin.key',
    parse: (text) =>
      text.startsWith('/') ? readSecret(text) : rejectValue('expected an absolute path'),
  },
}

export const CATALOG_OPTIONS: SectionOptions<CatalogOptions> = {
  labelPrefixes: {
    name: 'catalog-labels',
    placeholder: 'PREFIX,…',
    help: 'Task labels to send to all nodes, for Traefik and Prometheus',
    example: CATALOG_PREFIXES.join(),
    schema: LIST_SCHEMA,
    parse: (text) =>
      splitCommaList(text).map((prefix) =>
        CATALOG_PREFIXES.includes(prefix)
          ? prefix
          : rejectValue(`expected ${CATALOG_PREFIXES.join(' or ')}, with the dot`),
      ),
  },
  token: {
    name: 'catalog-token',
    placeholder: 'FILE|TOKEN',
    redact: redactSecret,
    help: `Token with which Traefik and Prometheus on this host read ${formatEndpoint(CATALOG_ENDPOINT)}`,
    example: '/etc/navstar/catalog-token',
    parse: parseToken,
  },
}

/** The options for the API's TLS address, certificate and private key must be set together. */
export const API_PREREQUISITES: readonly Prerequisite[] = [
  ['admin-tls-listen', 'admin-tls-certificate'],
  ['admin-tls-listen', 'admin-tls-key'],
  ['admin-tls-certificate', 'admin-tls-listen'],
  ['admin-tls-key', 'admin-tls-listen'],
]

/**
 * Returns the path of the API's Unix socket unless `admin-socket` is set. With a non-default state
 * directory, the socket is placed in that directory, so that several daemons can run on one host.
 */
export function defaultApiSocketPath(
  stateDirectory: string = GOSSIP_DEFAULTS.stateDirectory,
): string {
  const isDefault = stateDirectory === GOSSIP_DEFAULTS.stateDirectory
  return isDefault ? DEFAULT_API_SOCKET : resolve(stateDirectory, 'admin.sock')
}

/** Builds the HTTP API's configuration. */
export function parseApiOptions(read: SectionParser, stateDirectory: string): ApiOptions {
  return {
    listen: DEFAULT_API_ADDRESS,
    socketPath: defaultApiSocketPath(stateDirectory),
    tokenPath: join(stateDirectory, 'admin-token'),
    ...read<ApiOptions>(API_OPTIONS),
  }
}

/**
 * Returns an error message if the TLS key or certificate is not valid PEM, or if they do not match.
 */
export function checkTlsKeyPair({ certificatePem, keyPem }: ApiOptions): string[] {
  if (certificatePem === undefined || keyPem === undefined) return []
  try {
    const isPair = new X509Certificate(certificatePem).checkPrivateKey(createPrivateKey(keyPem))
    return isPair ? [] : ['admin-tls-key: it is not the key of admin-tls-certificate']
  } catch (error) {
    return [
      `admin-tls-key, admin-tls-certificate: expected unencrypted PEM: ${errorMessageOf(error)}`,
    ]
  }
}

function parseToken(text: string): string {
  const token = readSecret(text)
  return isValidApiToken(token)
    ? token
    : rejectValue('expected 16 to 512 letters, digits or ._~+/=-')
}
