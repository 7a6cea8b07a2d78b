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
  type AttachedAddress,
  type Attachment,
  type AttachmentId,
  attachmentKeyOf,
} from '../model/attachment.ts'
import type { Mac } from '../model/mac.ts'
import { bridgeNameOf } from '../model/network.ts'
import {
  type CniConfig,
  type CniRequest,
  getObjects,
  getString,
  invalidField,
  type JsonObject,
  parseAttachmentId,
  parseCniArgs,
  parseCniConfig,
} from './request.ts'
import { buildAddResult } from './result.ts'

/** The settings with which `navstar-cni` sets up a container's veth pair. */
interface InterfaceSetup {
  readonly bridge: string
  readonly mac: Mac
  readonly addresses: readonly AttachedAddress[]
}

/**
 * The daemon's response to a successful CNI command. The `navstar-cni` plugin parses these field
 * names, so they must not change.
 */
export interface CniOutput {
  readonly result?: JsonObject
  readonly wiring?: InterfaceSetup
  /**
   * The container interfaces whose addresses the CNI GC command released. `navstar-cni` deletes
   * their veth pairs.
   */
  readonly released?: readonly Pick<AttachmentId, 'containerId' | 'interfaceName'>[]
}

/** Executes one CNI command. @throws NavstarError `CNI_…`, or an error of {@link ContainerIpam} */
export async function executeCni(
  request: CniRequest,
  addresses: ContainerIpam,
): Promise<CniOutput> {
  const configuration = parseCniConfig(request.configuration)
  const { network } = configuration
  switch (request.command) {
    case 'ADD':
      return attach(request, configuration, addresses)
    case 'DEL':
      await addresses.detach(parseAttachmentId(request, network))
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
  configuration: CniConfig,
  addresses: ContainerIpam,
): Promise<CniOutput> {
  const { environment, hostInterface } = request
  const id = parseAttachmentId(request, configuration.network)
  const namespacePath = getString(environment, 'CNI_NETNS') ?? ''
  const args = parseCniArgs(configuration, getString(environment, 'CNI_ARGS') ?? '')
  const attachment = await addresses.attach({ ...id, namespacePath, ...args })
  const result = buildAddResult(configuration, attachment, hostInterface)
  return { result, ...buildInterfaceSetup(configuration, attachment) }
}

/**
 * Implements CNI CHECK: verifies that the container still has the addresses that ADD returned. The
 * `navstar-cni` executable checks the veth pair itself.
 */
function check(request: CniRequest, configuration: CniConfig, addresses: ContainerIpam): CniOutput {
  const id = parseAttachmentId(request, configuration.network)
  const key = attachmentKeyOf(id)
  const returned = getObjects(configuration.previousResult ?? {}, 'ips').map((ip) => ip['address'])
  // If the daemon had no record of a container and rediscovered its interface in the kernel, the
  // container id is unknown. Match such an interface by its IP address instead.
  const isRecovered = ({ runtime, attached }: Attachment) =>
    runtime === 'recovered' &&
    attached.some(({ address, prefixLength }) => returned.includes(`${address}/${prefixLength}`))
  const attachments = addresses.attachmentsOf(configuration.network)
  const attachment =
    attachments.find((each) => attachmentKeyOf(each) === key) ?? attachments.find(isRecovered)
  if (attachment === undefined) {
    throw new NavstarError('CNI_CONTAINER_UNKNOWN', { attempt: `check ${key}` })
  }
  for (const { address, prefixLength } of attachment.attached) {
    if (!returned.includes(`${address}/${prefixLength}`)) {
      throw invalidField('prevResult.ips', returned, `the result of ADD, including ${address}`)
    }
  }
  return buildInterfaceSetup(configuration, attachment)
}

function buildInterfaceSetup({ role }: CniConfig, attachment: Attachment): CniOutput {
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
  { fields, network }: CniConfig,
  addresses: ContainerIpam,
): Promise<CniOutput> {
  // If the runtime sent no list of valid attachments, GC must not assume an empty list, because it
  // would then release the addresses of every container.
  if (!Object.hasOwn(fields, VALID_ATTACHMENTS))
    throw invalidField(VALID_ATTACHMENTS, undefined, 'a list')
  const valid = getObjects(fields, VALID_ATTACHMENTS).map((attachment) => {
    const containerId = getString(attachment, 'containerID') ?? ''
    const interfaceName = getString(attachment, 'ifname') ?? ''
    return attachmentKeyOf({ network, containerId, interfaceName })
  })
  const gone = addresses.attachmentsOf(network).filter((attachment) => {
    return attachment.runtime === 'cni' && !valid.includes(attachmentKeyOf(attachment))
  })
  for (const attachment of gone) await addresses.detach(attachment)
  const released = gone.map(({ containerId, interfaceName }) => ({ containerId, interfaceName }))
  return { released }
}
