/**
 * Executes the daemon's part of each CNI command, which is to allocate, check and release
 * addresses. The `navstar-cni` executable then creates or removes the veth pair in the container's
 * namespace.
 *
 * **Source:** CNI specification 1.1.0, section 2 "CNI operations"
 */
import { NavstarError } from '../base/errors.ts'
import type { ContainerIpam } from '../model/attachment.ts'
import {
  type AttachedContainerInterface,
  type ContainerInterfaceAddress,
  type ContainerInterfaceId,
  containerInterfaceKeyOf,
} from '../model/attachment.ts'
import type { Mac } from '../model/mac.ts'
import { bridgeNameOf } from '../model/network.ts'
import {
  type CniNetworkConfiguration,
  type CniRequest,
  createInvalidFieldError,
  getJsonObjectArrayField,
  getJsonStringField,
  type JsonObject,
  parseCniNetworkConfiguration,
  parseCniRuntimeArgs,
  parseContainerInterfaceId,
} from './request.ts'
import { buildCniAddResult } from './result.ts'

/** The settings with which `navstar-cni` sets up a container's veth pair. */
interface InterfaceSetup {
  readonly bridge: string
  readonly mac: Mac
  readonly addresses: readonly ContainerInterfaceAddress[]
}

/**
 * The daemon's response to a successful CNI command. The `navstar-cni` plugin parses these field
 * names, so they must not change.
 */
export interface CniCommandOutput {
  readonly result?: JsonObject
  readonly wiring?: InterfaceSetup
  /**
   * The container interfaces whose addresses the CNI GC command released. `navstar-cni` deletes
   * their veth pairs.
   */
  readonly released?: readonly Pick<ContainerInterfaceId, 'containerId' | 'interfaceName'>[]
}

/** Executes one CNI command. @throws NavstarError `CNI_…`, or an error of {@link ContainerIpam} */
export async function executeCniCommand(
  request: CniRequest,
  addresses: ContainerIpam,
): Promise<CniCommandOutput> {
  const configuration = parseCniNetworkConfiguration(request.configuration)
  const { network } = configuration
  switch (request.command) {
    case 'ADD':
      return attach(request, configuration, addresses)
    case 'DEL':
      await addresses.detach(parseContainerInterfaceId(request, network))
      return {}
    case 'CHECK':
      return check(request, configuration, addresses)
    case 'GC':
      return collectGarbage(configuration, addresses)
    case 'STATUS':
      addresses.assertReady(network)
      return {}
  }
}

async function attach(
  request: CniRequest,
  configuration: CniNetworkConfiguration,
  addresses: ContainerIpam,
): Promise<CniCommandOutput> {
  const { environment, hostInterface } = request
  const id = parseContainerInterfaceId(request, configuration.network)
  const namespacePath = getJsonStringField(environment, 'CNI_NETNS') ?? ''
  const args = parseCniRuntimeArgs(configuration, getJsonStringField(environment, 'CNI_ARGS') ?? '')
  const attachment = await addresses.attach({ ...id, namespacePath, ...args })
  const result = buildCniAddResult(configuration, attachment, hostInterface)
  return { result, ...buildInterfaceSetup(configuration, attachment) }
}

/**
 * Implements CNI CHECK: verifies that the container still has the addresses that ADD returned. The
 * `navstar-cni` executable checks the veth pair itself.
 */
function check(
  request: CniRequest,
  configuration: CniNetworkConfiguration,
  addresses: ContainerIpam,
): CniCommandOutput {
  const id = parseContainerInterfaceId(request, configuration.network)
  const key = containerInterfaceKeyOf(id)
  const returned = getJsonObjectArrayField(configuration.previousResult ?? {}, 'ips').map(
    (ip) => ip['address'],
  )
  // If the daemon had no record of a container and rediscovered its interface in the kernel, the
  // container id is unknown. Match such an interface by its IP address instead.
  const isRecovered = ({ runtime, attached }: AttachedContainerInterface) =>
    runtime === 'recovered' &&
    attached.some(({ address, prefixLength }) => returned.includes(`${address}/${prefixLength}`))
  const attachments = addresses.attachmentsOf(configuration.network)
  const attachment =
    attachments.find((each) => containerInterfaceKeyOf(each) === key) ??
    attachments.find(isRecovered)
  if (attachment === undefined) {
    throw new NavstarError('CNI_CONTAINER_UNKNOWN', { attempt: `check ${key}` })
  }
  for (const { address, prefixLength } of attachment.attached) {
    if (!returned.includes(`${address}/${prefixLength}`)) {
      throw createInvalidFieldError(
        'prevResult.ips',
        returned,
        `the result of ADD, including ${address}`,
      )
    }
  }
  return buildInterfaceSetup(configuration, attachment)
}

function buildInterfaceSetup(
  { role }: CniNetworkConfiguration,
  attachment: AttachedContainerInterface,
): CniCommandOutput {
  if (role === 'addresses') return {}
  const { network, mac, attached } = attachment
  return { wiring: { bridge: bridgeNameOf(network), mac, addresses: attached } }
}

const VALID_ATTACHMENTS = 'cni.dev/valid-attachments'

/**
 * Implements the CNI GC (garbage collection) command. The container runtime sends a list of the
 * container interfaces that still exist, and the addresses of all other interfaces are released.
 * Interfaces that Mesos or Docker created are never released here.
 */
async function collectGarbage(
  { fields, network }: CniNetworkConfiguration,
  addresses: ContainerIpam,
): Promise<CniCommandOutput> {
  // If the runtime sent no list of valid attachments, GC must not assume an empty list, because it
  // would then release the addresses of every container.
  if (!Object.hasOwn(fields, VALID_ATTACHMENTS))
    throw createInvalidFieldError(VALID_ATTACHMENTS, undefined, 'a list')
  const valid = getJsonObjectArrayField(fields, VALID_ATTACHMENTS).map((attachment) => {
    const containerId = getJsonStringField(attachment, 'containerID') ?? ''
    const interfaceName = getJsonStringField(attachment, 'ifname') ?? ''
    return containerInterfaceKeyOf({ network, containerId, interfaceName })
  })
  const gone = addresses.attachmentsOf(network).filter((attachment) => {
    return attachment.runtime === 'cni' && !valid.includes(containerInterfaceKeyOf(attachment))
  })
  for (const attachment of gone) await addresses.detach(attachment)
  const released = gone.map(({ containerId, interfaceName }) => ({ containerId, interfaceName }))
  return { released }
}
