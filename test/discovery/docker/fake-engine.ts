/** A stand-in for the API of Docker or Podman, whose state a test changes with or without events. */
import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { json } from 'node:stream/consumers'
import { onTestFinished } from 'vitest'
import type { DockerContainer, DockerNetwork } from '../../../src/discovery/docker/api.ts'

/** Returns a running container that serves `/NAME:80` on the default bridge. */
export function runningContainer(
  name: string,
  fields: Partial<DockerContainer> = {},
): DockerContainer {
  return {
    Id: name.padEnd(64, '0'),
    Name: `/${name}`,
    State: { Status: 'running' },
    HostConfig: {},
    Config: { Labels: { VIP_0: `/${name}:80` } },
    NetworkSettings: { Networks: { bridge: { IPAddress: '172.17.0.2' } } },
    ...fields,
  }
}

export class FakeEngine {
  containers: DockerContainer[] = []
  networks: DockerNetwork[] = [{ Id: 'bridge', Name: 'bridge', Driver: 'bridge' }]
  /** The ids of the containers whose inspection fails. */
  readonly broken: Set<string> = new Set()
  /** The ids of the containers whose inspection never returns. */
  readonly hanging: Set<string> = new Set()
  version = '28.5.2'
  readonly #streams = new Set<ServerResponse>()
  readonly #server = createServer((request, response) => void this.#handle(request, response))

  async listen(socketPath: string): Promise<this> {
    onTestFinished(() => this.stop())
    await once(this.#server.listen(socketPath), 'listening')
    return this
  }

  stop(): void {
    this.#server.close()
    this.#server.closeAllConnections()
  }

  emit(action: string, { Id, Config }: DockerContainer, attributes: object = {}): void {
    const Actor = { ID: Id, Attributes: { ...Config.Labels, ...attributes } }
    for (const stream of this.#streams)
      stream.write(`${JSON.stringify({ Type: 'container', Action: action, Actor })}\n`)
  }

  async #handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method, url = '' } = request
    const [, collection, id] = url.split(/[/?]/)
    if (collection === 'events') {
      this.#streams.add(response)
      return response.flushHeaders()
    }
    if (this.hanging.has(id ?? '')) return
    if (method === 'POST') {
      const created = (await json(request)) as DockerNetwork
      this.networks.push({ ...created, Id: `id${performance.now()}` })
    }
    if (method === 'DELETE') this.networks = this.networks.filter(({ Id }) => Id !== id)
    const body = method === 'GET' ? this.#read(url) : {}
    response.statusCode = this.broken.has(id ?? '') ? 500 : body === undefined ? 404 : 200
    response.end(JSON.stringify(body))
  }

  #read(url: string): unknown {
    const [, collection, id] = url.split('/')
    if (url === '/version') return { Version: this.version }
    if (url === '/info') return {}
    if (url === '/networks') return this.networks
    if (collection === 'networks') return this.networks.find(({ Id }) => Id === id)
    if (id?.includes('filters=')) return []
    if (!id?.startsWith('json')) return this.containers.find(({ Id }) => Id === id)
    return this.containers.map(({ Id, Name, State, Config, HostConfig, NetworkSettings }) => {
      return {
        Id,
        Names: [Name],
        State: State.Status,
        Labels: Config.Labels,
        HostConfig,
        NetworkSettings,
      }
    })
  }
}
