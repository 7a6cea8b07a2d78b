/**
 * Parses the requests of `navstar-cni`. A request is one line of JSON with the runtime's `CNI_`
 * environment variables and its network configuration, both unmodified. Fields are validated only
 * by the commands that use them, so that DEL still succeeds if the arguments of ADD were invalid.
 *
 * **Source:** CNI specification 1.1.0, section 1 "Network configuration format"
 */

import * as v from 'valibot'
import { NavstarError } from '../base/errors.ts'
import type { AttachmentId, PortMapping, RuntimeKind } from '../model/attachment.ts'
import { type Ip, parseIp } from '../model/ip.ts'
import { MAX_ADDRESSES_PER_TASK, MAX_NAME_LENGTH, MAX_PORTS_PER_TASK } from '../model/limits.ts'
import { type NetworkName, parseNetworkName } from '../model/network.ts'
import { toPort } from '../model/port.ts'

/**
 * The version of the protocol between the `navstar-cni` plugin and the daemon. It must match
 * `native/cni/src/daemon.rs`.
 */
const PROTOCOL = 1

/** The values of `CNI_COMMAND` that reach the daemon. The plugin handles VERSION itself. */
const COMMANDS = ['ADD', 'DEL', 'CHECK', 'GC', 'STATUS'] as const

type Command = (typeof COMMANDS)[number]

/** A CNI command, such as ADD or DEL, that the `navstar-cni` plugin has forwarded to the daemon. */
export interface CniRequest {
  readonly command: Command
  /** The environment variables whose names start with `CNI_`. */
  readonly environment: JsonObject
  /** The network configuration that the runtime wrote to the plugin's standard input. */
  readonly configuration: string
  /** The name of the host end of the container's veth pair. */
  readonly hostInterface: string | undefined
}

/**
 * Parses the line of JSON in which the `navstar-cni` plugin forwards a CNI command to the daemon.
 *
 * @throws NavstarError `CNI_ENVIRONMENT_INVALID`, `CNI_CONFIGURATION_INVALID`
 */
export function parseCniRequest(line: string): CniRequest {
  const request = parseRequestJson(line)
  const command = COMMANDS.find((known) => known === request['verb'])
  if (request['protocol'] !== PROTOCOL || command === undefined) {
    const attempt = `read protocol ${quoteJson(request['protocol'])}, verb ${quoteJson(request['verb'])}`
    const hint = 'navstar-cni and the daemon have different versions: run navstar host cni install.'
    throw new NavstarError('CNI_ENVIRONMENT_INVALID', { attempt, hint })
  }
  const { environment, configuration, hostInterface } = parseFields(requestSchema, request)
  return { command, environment, configuration, hostInterface: hostInterface ?? undefined }
}

/**
 * Reads the container id and interface name from the environment.
 *
 * @throws NavstarError `CNI_ENVIRONMENT_INVALID`
 */
export function parseAttachmentId(
  { command, environment }: CniRequest,
  network: NetworkName,
): AttachmentId {
  // Mesos names nested containers `parent.child`.
  const containerId = requireVariable(environment, 'CNI_CONTAINERID', /^[A-Za-z0-9][\w.-]*$/)
  if (command === 'ADD' && containerId.length > MAX_NAME_LENGTH) {
    const cause = `it is longer than ${MAX_NAME_LENGTH} characters`
    throw new NavstarError('CNI_ENVIRONMENT_INVALID', { attempt: 'read CNI_CONTAINERID', cause })
  }
  const interfaceName = requireVariable(environment, 'CNI_IFNAME', /^(?!\.{1,2}$)[^/:\s]{1,15}$/)
  return { network, containerId, interfaceName }
}

function requireVariable(environment: JsonObject, name: string, format: RegExp): string {
  const value = getString(environment, name) ?? ''
  if (format.test(value)) return value
  const attempt = `read ${name}: ${quoteJson(value)}`
  throw new NavstarError('CNI_ENVIRONMENT_INVALID', { attempt })
}

function parseRequestJson(line: string): JsonObject {
  try {
    return getObject({ request: JSON.parse(line) }, 'request')
  } catch (cause) {
    throw new NavstarError('CNI_ENVIRONMENT_INVALID', { attempt: 'parse the request', cause })
  }
}

/** The plugin's `type` in network configurations, and the name of its executable. */
export const CNI_TYPE = 'navstar-cni'

/**
 * The result format of each specification version. Versions 0.1.0 and 0.2.0 have one address per
 * family (`ip4`, `ip6`); Mesos reads only this format and sends no version. 0.3.0 introduced the
 * lists `interfaces` and `ips`, with a family tag on each address. 1.0.0 dropped that tag.
 */
const RESULT_FORMS = {
  '0.1.0': 'families',
  '0.2.0': 'families',
  '0.3.0': 'tagged',
  '0.3.1': 'tagged',
  '0.4.0': 'tagged',
  '1.0.0': 'plain',
  '1.1.0': 'plain',
} as const

type ResultForm = (typeof RESULT_FORMS)[keyof typeof RESULT_FORMS]

/** The supported CNI versions, oldest first. They must match `native/cni/src/commands.rs`. */
export const CNI_VERSIONS: readonly string[] = Object.keys(RESULT_FORMS)

/** A parsed CNI network configuration. */
export interface CniConfig {
  /** The CNI version that the runtime requested. CNI results and errors repeat it unchanged. */
  readonly cniVersion: string | undefined
  readonly form: ResultForm
  readonly network: NetworkName
  /**
   * navstar's role as a CNI plugin. With `interface`, navstar creates the container's interface.
   * With `addresses`, navstar is only the IPAM plugin, and a plugin such as `bridge` or `macvlan`
   * creates the interface.
   */
  readonly role: 'interface' | 'addresses'
  /** The `dns` field of the CNI configuration, which is copied to the CNI result unchanged. */
  readonly dns: JsonObject | undefined
  /**
   * The CNI field `prevResult`. It holds the output of the preceding plugin in the chain. For a
   * CHECK command, it holds the result of the earlier ADD command.
   */
  readonly previousResult: JsonObject | undefined
  readonly fields: JsonObject
}

/**
 * Parses a network configuration.
 *
 * @throws NavstarError `CNI_CONFIGURATION_INVALID`, `CNI_VERSION_UNSUPPORTED`
 */
export function parseCniConfig(text: string): CniConfig {
  const fields = parseConfigurationJson(text)
  const { cniVersion, ipam, dns, prevResult } = parseFields(configurationSchema, fields)
  const isDelegate = ipam['type'] === CNI_TYPE && fields['type'] !== CNI_TYPE
  const own = isDelegate ? ipam : fields
  const name = getString(own, 'network') ?? getString(fields, 'name') ?? ''
  const network = parseNetworkName(name)
  if (network === undefined) {
    throw invalidField('network, else name,', name, 'the name of an overlay network')
  }
  return {
    cniVersion: cniVersion ?? undefined,
    form: selectResultForm(cniVersion ?? undefined),
    network,
    role: isDelegate ? 'addresses' : 'interface',
    dns: dns ?? undefined,
    previousResult: prevResult ?? undefined,
    fields,
  }
}

/**
 * Returns the `cniVersion` field of a CNI network configuration, or undefined if the configuration
 * cannot be parsed. CNI error results must repeat this version.
 */
export function findCniVersion(text: string): string | undefined {
  try {
    return getString(parseConfigurationJson(text), 'cniVersion')
  } catch {
    return undefined
  }
}

function parseConfigurationJson(text: string): JsonObject {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (cause) {
    const attempt = 'read the network configuration'
    throw new NavstarError('CNI_CONFIGURATION_INVALID', { attempt, cause })
  }
  return getObject({ configuration: value }, 'configuration')
}

/**
 * Selects the CNI result format for a specification version. `version` is undefined for Mesos,
 * which sends none. @throws NavstarError CNI_VERSION_UNSUPPORTED
 */
function selectResultForm(version: string | undefined): ResultForm {
  if (version === undefined) return 'families'
  if (Object.hasOwn(RESULT_FORMS, version))
    return RESULT_FORMS[version as keyof typeof RESULT_FORMS]
  const attempt = `read cniVersion ${version}`
  throw new NavstarError('CNI_VERSION_UNSUPPORTED', { attempt })
}

/** The per-container arguments of a CNI ADD command: static addresses, port mappings and labels. */
export interface CniRuntimeArgs {
  readonly runtime: RuntimeKind
  readonly addresses: readonly Ip[]
  readonly portMappings: readonly PortMapping[]
  readonly labels?: Readonly<Record<string, string>>
}

/**
 * Parses the per-container arguments, whose location depends on the runtime.
 *
 * - Mesos: `args["org.apache.mesos"].network_info`, a NetworkInfo of its protocol (`mesos.proto`)
 * - Other runtimes: `runtimeConfig` (capabilities `portMappings` and `ips`), `args.cni.ips`, and
 *   `IP=` in CNI_ARGS
 *
 * @param cniArgs e.g. `IgnoreUnknown=1;IP=9.0.1.7`
 * @throws NavstarError `CNI_CONFIGURATION_INVALID`
 */
export function parseCniArgs({ fields }: CniConfig, cniArgs: string): CniRuntimeArgs {
  const args = readRuntimeArgs(fields, cniArgs)
  const labels = Object.entries(args.labels ?? {})
  const counts = [
    ['addresses', args.addresses.length, MAX_ADDRESSES_PER_TASK],
    ['port mappings', args.portMappings.length, MAX_PORTS_PER_TASK],
    ['labels', labels.length, MAX_LABELS],
    ...labels.map(([key]) => ['characters in a label’s key', key.length, MAX_NAME_LENGTH] as const),
    ...labels.map(([, text]) => ['characters in a label', text.length, MAX_LABEL_LENGTH] as const),
  ] as const
  for (const [items, count, limit] of counts)
    if (count > limit) throw invalidField(`the number of ${items}`, count, `at most ${limit}`)
  return args
}

/** The limits on a container's labels, which the daemon stores with the container's address. */
const MAX_LABELS = 256
const MAX_LABEL_LENGTH = 4096

function readRuntimeArgs(fields: JsonObject, cniArgs: string): CniRuntimeArgs {
  const args = getObject(fields, 'args')
  if (args['org.apache.mesos'] != null) {
    return toMesosArgs(parseFields(mesosArgsSchema, args)['org.apache.mesos'].network_info)
  }
  const {
    runtimeConfig,
    args: { cni },
  } = parseFields(runtimeArgsSchema, fields)
  const texts = [
    ...runtimeConfig.ips,
    ...cni.ips,
    ...cniArgs
      .split(';')
      .flatMap((pair) => (pair.startsWith('IP=') ? pair.slice(3).split(',') : [])),
  ]
  return {
    runtime: 'cni',
    addresses: [...new Set(texts.map((text) => parseRequestedAddress(text)))],
    portMappings: runtimeConfig.portMappings.map(parseCapabilityMapping),
  }
}

const MAPPING_KEYS = ['hostPort', 'containerPort', 'protocol', 'hostIP']

function toMesosArgs(info: v.InferOutput<typeof networkInfoSchema>): CniRuntimeArgs {
  const labels = info.labels.labels.map(({ key, value }) => [key, value] as const)
  return {
    runtime: 'mesos',
    addresses: info.ip_addresses
      .flatMap(({ ip_address }) => ip_address ?? [])
      .map(parseRequestedAddress),
    portMappings: info.port_mappings.map((mapping) =>
      parsePortMapping(mapping, {
        host: mapping['host_port'],
        container: mapping['container_port'],
      }),
    ),
    ...(labels.length > 0 && { labels: Object.fromEntries(labels) }),
  }
}

/**
 * Keys are matched regardless of case. Nomad and containerd send `HostPort` instead of the
 * specification's `hostPort`, which works with the reference plugins because Go's decoder ignores case.
 */
function parseCapabilityMapping(written: JsonObject): PortMapping {
  const mapping = Object.fromEntries(
    Object.entries(written).map(([key, value]) => [
      MAPPING_KEYS.find((known) => known.toLowerCase() === key.toLowerCase()) ?? key,
      value,
    ]),
  )
  const { hostPort: host, containerPort: container } = mapping
  const address = getString(mapping, 'hostIP') || undefined
  const plain = parsePortMapping(mapping, { host, container })
  return address === undefined ? plain : { ...plain, hostIp: parseRequestedAddress(address) }
}

function parsePortMapping(
  mapping: JsonObject,
  ports: { readonly host: unknown; readonly container: unknown },
): PortMapping {
  const protocol = (getString(mapping, 'protocol') || 'tcp').toLowerCase()
  const [hostPort, containerPort] = [toPort(ports.host), toPort(ports.container)]
  const isKnown = protocol === 'tcp' || protocol === 'udp'
  if (isKnown && hostPort && containerPort) return { protocol, hostPort, containerPort }
  throw invalidField('a port mapping', mapping, 'of tcp or udp, with ports from 1 to 65535')
}

/**
 * Parses a static IP address requested for a container. A suffix such as `/24` is ignored, because
 * the node's subnet determines the prefix length.
 */
function parseRequestedAddress(text: string): Ip {
  const ip = parseIp(text.split('/')[0] ?? '')
  if (ip === undefined) throw invalidField('a requested address', text, 'e.g. 9.0.1.7')
  return ip
}

/** A parsed JSON object whose fields have not been validated. */
export type JsonObject = Readonly<Record<string, unknown>>

/** Creates the `CNI_CONFIGURATION_INVALID` error for a field with an invalid value. */
export function invalidField(field: string, value: unknown, expected: string): NavstarError {
  const attempt = `read ${field}: ${quoteJson(value)}`
  return new NavstarError('CNI_CONFIGURATION_INVALID', { attempt, cause: `it must be ${expected}` })
}

/** Formats an untrusted value for an error message, cut to a readable length. */
function quoteJson(value: unknown): string {
  // Stop after a few values, because deeply nested JSON would overflow the stack.
  let budget = 32
  const text = JSON.stringify(value, (_, each) => (budget-- > 0 ? each : undefined)) ?? 'undefined'
  return text.length > MAX_NAME_LENGTH ? `${text.slice(0, MAX_NAME_LENGTH)}…` : text
}

/**
 * Validates JSON against a schema, and throws `CNI_CONFIGURATION_INVALID` for the first invalid
 * field. The error text is "it must be" followed by the schema's message, e.g. "a string".
 */
function parseFields<Schema extends v.GenericSchema>(
  schema: Schema,
  json: unknown,
  name = '',
): v.InferOutput<Schema> {
  const result = v.safeParse(schema, json, { abortEarly: true })
  if (result.success) return result.output
  const [issue] = result.issues
  throw invalidField(v.getDotPath(issue) ?? name, issue.input, issue.message)
}

const jsonObject = v.custom<JsonObject>(
  (value) => typeof value === 'object' && value !== null && !Array.isArray(value),
  'an object',
)

/**
 * Builds the schema of an optional JSON object. If the object is absent or null, its fields get
 * their default values.
 */
function section<Entries extends v.ObjectEntries>(entries: Entries) {
  const fields = v.object(entries)
  const schema: v.GenericSchema = v.pipe(jsonObject, fields as v.GenericSchema<JsonObject, unknown>)
  return v.nullish(schema as v.GenericSchema<JsonObject, v.InferOutput<typeof fields>>, {})
}

const optionalString = v.nullish(v.string('a string'))
const stringOrEmpty = v.nullish(v.string('a string'), '')
const objectOrEmpty = v.nullish(jsonObject, {})
const objectList = v.nullish(v.array(jsonObject, 'a list of objects'), [])
const addressList = v.nullish(v.array(v.string('an address'), 'a list of addresses'), [])

const requestSchema = v.object({
  environment: objectOrEmpty,
  configuration: stringOrEmpty,
  hostInterface: optionalString,
})

const configurationSchema = v.object({
  cniVersion: optionalString,
  ipam: objectOrEmpty,
  dns: v.nullish(jsonObject),
  prevResult: v.nullish(jsonObject),
})

const runtimeArgsSchema = v.object({
  runtimeConfig: section({ ips: addressList, portMappings: objectList }),
  args: section({ cni: section({ ips: addressList }) }),
})

const networkInfoSchema = section({
  ip_addresses: v.nullish(
    v.array(v.object({ ip_address: optionalString }, 'an object'), 'a list of objects'),
    [],
  ),
  labels: section({
    labels: v.nullish(
      v.array(
        v.object({ key: stringOrEmpty, value: stringOrEmpty }, 'an object'),
        'a list of objects',
      ),
      [],
    ),
  }),
  port_mappings: objectList,
})

const mesosArgsSchema = v.object({
  'org.apache.mesos': section({ network_info: networkInfoSchema }),
})

/** Returns the object in a field. An absent or null field counts as an empty object. */
export function getObject(parent: JsonObject, field: string): JsonObject {
  return parseFields(objectOrEmpty, parent[field], field)
}

/** Returns the array of objects in a field. An absent or null field counts as an empty array. */
export function getObjects(parent: JsonObject, field: string): readonly JsonObject[] {
  return parseFields(v.object({ [field]: objectList }), parent)[field] ?? []
}

/** Returns the string in a field, or undefined if the field is absent or null. */
export function getString(parent: JsonObject, field: string): string | undefined {
  return parseFields(optionalString, parent[field], field) ?? undefined
}
