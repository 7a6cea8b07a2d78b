/**
 * Builds CNI results in the format of the requested specification version, and maps navstar's
 * errors to CNI error codes.
 *
 * **Source:** CNI specification 0.2.0 "Result", 0.4.0 "Result", 1.1.0 section 5 "Result Types"
 */

import type { ErrorCode } from '../base/error-codes.ts'
import type { NavstarError } from '../base/errors.ts'
import type { Attachment } from '../model/attachment.ts'
import { type Ip, isIpv4 } from '../model/ip.ts'
import { bridgeNameOf } from '../model/network.ts'
import { type CniConfig, getObject, getObjects, type JsonObject } from './request.ts'

/**
 * Builds the result of a CNI ADD command, and merges it with the result of any preceding plugin.
 * `hostInterface` is the host end of the container's veth pair.
 */
export function buildAddResult(
  configuration: CniConfig,
  attachment: Attachment,
  hostInterface: string | undefined,
): JsonObject {
  const { cniVersion, form, previousResult: before = {} } = configuration
  const version = cniVersion !== undefined && { cniVersion }
  if (form === 'families') {
    return {
      ...version,
      ...buildPerFamilyResult(attachment),
      ...(configuration.dns && { dns: configuration.dns }),
    }
  }
  const dns = configuration.dns ?? (before['dns'] != null && getObject(before, 'dns'))
  const interfaces = [
    ...getObjects(before, 'interfaces'),
    ...buildInterfaces(configuration, attachment, hostInterface),
  ]
  return {
    ...version,
    ...(interfaces.length > 0 && { interfaces }),
    ips: [
      ...getObjects(before, 'ips'),
      ...buildIps(configuration, attachment, interfaces.length - 1),
    ],
    routes: [...getObjects(before, 'routes'), ...routes(configuration, attachment)],
    ...(dns && { dns }),
  }
}

/** Builds the `ip4` and `ip6` fields of a CNI 0.1.0 or 0.2.0 result, each with a default route. */
function buildPerFamilyResult({ attached }: Attachment): JsonObject {
  const entries = attached.map(({ address, prefixLength, gateway }) => {
    const routes = [{ dst: defaultRoutePrefix(address), gw: gateway }]
    return [isIpv4(address) ? 'ip4' : 'ip6', { ip: `${address}/${prefixLength}`, gateway, routes }]
  })
  return Object.fromEntries(entries)
}

/**
 * Builds the `interfaces` list of a CNI result. The list is empty if navstar is only the IPAM
 * plugin, because the main plugin then creates the interfaces.
 */
function buildInterfaces(
  { role }: CniConfig,
  { network, interfaceName: name, mac, namespacePath: sandbox }: Attachment,
  hostInterface: string | undefined,
): readonly JsonObject[] {
  if (role === 'addresses') return []
  return [{ name: bridgeNameOf(network) }, { name: hostInterface }, { name, mac, sandbox }]
}

function buildIps(
  { form, role }: CniConfig,
  { attached }: Attachment,
  index: number,
): readonly JsonObject[] {
  return attached.map(({ address, prefixLength, gateway }) => ({
    ...(form === 'tagged' && { version: isIpv4(address) ? '4' : '6' }),
    ...(role === 'interface' && { interface: index }),
    address: `${address}/${prefixLength}`,
    gateway,
  }))
}

/**
 * Returns the container's default routes for a CNI result. They have no explicit next hop, so the
 * subnet's gateway is used.
 *
 * With the option `isDefaultGateway`, the standard `bridge` plugin adds default routes itself and
 * would fail on duplicates. The list is empty in that case.
 */
function routes({ fields }: CniConfig, { attached }: Attachment): readonly JsonObject[] {
  if (fields['isDefaultGateway'] === true) return []
  return attached.map(({ address }) => ({ dst: defaultRoutePrefix(address) }))
}

function defaultRoutePrefix(address: Ip): string {
  return isIpv4(address) ? '0.0.0.0/0' : '::/0'
}

/**
 * The JSON error that a CNI plugin returns to the container runtime. It appears in the failure
 * message of the container. Error codes of 100 and above are specific to navstar.
 *
 * **Source:** CNI specification 1.1.0, section 5 "Error"
 */
export interface CniErrorResult {
  readonly cniVersion?: string
  readonly code: number
  readonly msg: string
  readonly details: string
}

/** The CNI error code that means "try again later". */
const TRY_AGAIN = 11
/** The CNI error code with which STATUS reports that the plugin cannot attach containers. */
const NOT_AVAILABLE = 50
/** The CNI error code that the reference plugins use when no more specific code applies. */
const INTERNAL = 999

const CODES: Partial<Record<ErrorCode, number>> = {
  CNI_VERSION_UNSUPPORTED: 1,
  CNI_CONTAINER_UNKNOWN: 3,
  CNI_ENVIRONMENT_INVALID: 4,
  CNI_CONFIGURATION_INVALID: 7,
  NETWORK_NEEDS_IPV6: 7,
  NETWORK_UNKNOWN: 7,
  ADDRESS_OUTSIDE: 7,
  ALLOCATION_UNCONFIRMED: TRY_AGAIN,
  ATTACHMENTS_WRITE_FAILED: TRY_AGAIN,
  ATTACHMENTS_UNREADABLE: TRY_AGAIN,
  STORE_UNREACHABLE: TRY_AGAIN,
  ADDRESSES_EXHAUSTED: 100,
  SUBNETS_EXHAUSTED: 100,
  ADDRESS_TAKEN: 101,
  PORT_TAKEN: 102,
}

/** Converts an error to the CNI error result for the runtime. */
export function toCniError(
  { code, message: msg, hint }: NavstarError,
  command: string,
  cniVersion: string | undefined,
): CniErrorResult {
  const number = command === 'STATUS' ? NOT_AVAILABLE : (CODES[code] ?? INTERNAL)
  const version = cniVersion !== undefined && { cniVersion }
  return { ...version, code: number, msg, details: `${hint} (${code})` }
}
