/**
 * Mirrors the endpoints of Docker's networks on overlay bridges. Port security and the fast path need
 * them before a container's process starts. Docker reports an endpoint by an event at that time, and
 * unlike a container, its network can already be inspected.
 */
import { SerialQueue } from '../../base/state-dir.ts'
import type { DockerEndpoint } from '../../model/attachment.ts'
import { parseIp } from '../../model/ip.ts'
import { parseMac } from '../../model/mac.ts'
import {
  type ContainerSummary,
  type DockerNetwork,
  type EngineConnection,
  inspectNetwork,
} from './api.ts'
import { BRIDGE_OPTION, isOverlayNetwork } from './container.ts'

export class EndpointMirror {
  /** By network id, and then by endpoint id. */
  readonly #byNetwork = new Map<string, ReadonlyMap<string, DockerEndpoint>>()
  /** Keeps a late response from replacing a newer one. */
  readonly #serial = new SerialQueue()
  readonly #onChange: () => void

  constructor(onChange: () => void) {
    this.#onChange = onChange
  }

  get all(): readonly (readonly [string, DockerEndpoint])[] {
    return [...this.#byNetwork.values()].flatMap((endpoints) => [...endpoints])
  }

  /** Reads the endpoints of a network. Does nothing unless it is on an overlay bridge. */
  async read(connection: EngineConnection, network: DockerNetwork): Promise<void> {
    if (!isOnOverlayBridge(network)) return
    await this.#serial.run(async () => {
      const found = await inspectNetwork(connection, network.Id)
      this.#byNetwork.set(network.Id, new Map(found ? listEndpoints(found) : []))
      this.#onChange()
    })
  }

  /** Reads the networks whose endpoints differ from those in the list of containers. */
  async compare(
    connection: EngineConnection,
    networks: readonly DockerNetwork[],
    containers: readonly ContainerSummary[],
  ): Promise<void> {
    const gone = [...this.#byNetwork.keys()].filter((id) => !networks.some(({ Id }) => Id === id))
    for (const id of gone) this.#byNetwork.delete(id)
    if (gone.length > 0) this.#onChange()
    for (const network of networks.filter(isOnOverlayBridge)) {
      const known = this.#byNetwork.get(network.Id) ?? new Map()
      const listed = containers.flatMap(
        ({ NetworkSettings }) => NetworkSettings?.Networks?.[network.Name]?.EndpointID || [],
      )
      if (listed.length !== known.size || listed.some((id) => !known.has(id)))
        await this.read(connection, network)
    }
  }
}

function isOnOverlayBridge(network: DockerNetwork): boolean {
  return network.Driver === 'bridge' && isOverlayNetwork(network)
}

function listEndpoints({ Options, Containers }: DockerNetwork): [string, DockerEndpoint][] {
  const bridge = Options?.[BRIDGE_OPTION] ?? ''
  return Object.entries(Containers ?? {}).flatMap(([id, endpoint]) => {
    const mac = parseMac(endpoint.MacAddress ?? '')
    const addresses = [endpoint.IPv4Address, endpoint.IPv6Address].flatMap((text) => {
      const [ip = '', length] = text?.split('/') ?? []
      const address = parseIp(ip)
      return address ? { address, prefixLength: Number(length) } : []
    })
    const containerId = id.slice(0, 12)
    return mac ? [[endpoint.EndpointID ?? id, { bridge, containerId, mac, addresses }]] : []
  })
}
