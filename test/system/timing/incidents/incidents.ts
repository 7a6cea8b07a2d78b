/** The faults that `incidents.test.ts` stages, each with the cause that `navstar connect` must name. */
import { join } from 'node:path'
import { createKeyFile } from '../../../../src/gossip/gossip.ts'
import type { SupervisedProcess } from '../../../../testbed/host/supervised-process.ts'
import { ipIn } from '../../../../testbed/network/ip-command.ts'
import { type Container, type Stage, ZONE } from './stage.ts'

/** A service with one backend, which a client has just called successfully. */
export interface Scene {
  readonly stage: Stage
  /** The service's name in its label. */
  readonly name: string
  readonly client: Container
  readonly backend: Container
  readonly server: SupervisedProcess
}

/** How an incident differs from the calls that worked. */
interface Change {
  readonly target?: string
  /** A new client, on whose host the operator then works. */
  readonly client?: Pick<Container, 'host' | 'namespace'>
}

export interface Incident {
  readonly title: string
  readonly protocol?: 'udp'
  /** Set if the service's backend runs on a host of its own, which the incident may destroy. */
  readonly isOnSpareHost?: true
  readonly strike: (scene: Scene) => Promise<Change | undefined>
  readonly code: string
  /** Matches the cause's message and its fix. */
  readonly says: RegExp
  /** Matches the output of `status --cluster`, which by default must name the service. */
  readonly status?: RegExp
}

function replaceServer(options?: Parameters<Stage['serve']>[1]): Incident['strike'] {
  return async ({ stage, backend, server }) => {
    await server.stop('SIGKILL')
    if (options !== undefined) await stage.serve(backend, options)
    return undefined
  }
}

export const INCIDENTS: readonly Incident[] = [
  {
    title: 'all tasks of a service have crashed',
    async strike({ stage, backend, server }) {
      await server.stop('SIGKILL')
      await stage.cluster.mesos.kill(backend.taskId)
      return undefined
    },
    code: 'no-backend',
    says: /is down: all of its tasks have ended\. Its last task was svc\d+\.\d+/,
  },
  {
    title: 'the only backend refuses every connection',
    strike: replaceServer(),
    code: 'refused',
    says: /on host 10\.99\.0\.2\) has no program that listens on TCP port 8080/,
  },
  {
    title: 'one of two backends refuses every connection',
    async strike({ stage, name }) {
      await stage.launch({ name: 'second', ports: [{ port: 8080, vips: [`/${name}:80`] }] })
      return undefined
    },
    code: 'refused',
    says: /Task second\.\d+ .* has no program that listens/,
  },
  {
    title: 'the backend listens on loopback',
    strike: replaceServer({ address: '127.0.0.1' }),
    code: 'loopback',
    says: /listens only on loopback \(127\.0\.0\.1:8080\).*listen on 0\.0\.0\.0:8080/,
  },
  {
    title: 'the backend listens on another port than it declares',
    strike: replaceServer({ port: 3000 }),
    code: 'backend-port',
    says: /listens on port 3000, not on 8080/,
  },
  {
    title: 'the backend hangs',
    async strike({ stage, backend, server }) {
      await server.stop('SIGKILL')
      await stage.serve(backend, { mode: 'stuck' })
      return undefined
    },
    code: 'overloaded',
    says: /does not accept connections/,
  },
  {
    title: 'a UDP backend listens on loopback',
    protocol: 'udp',
    strike: replaceServer({ address: '127.0.0.1', mode: 'udp' }),
    code: 'loopback',
    says: /listens only on loopback/,
  },
  {
    title: 'the client calls the port of the backends',
    strike: async ({ name }) => ({ target: `${name}.${ZONE}:8080` }),
    code: 'wrong-port',
    says: /is served on port 80, not on 8080\. Port 8080 is that of its backends/,
  },
  {
    title: 'the client misspells the name',
    strike: async ({ name }) => ({ target: `${name.replace('svc', 'scv')}.${ZONE}:80` }),
    code: 'typo',
    says: /Did you mean svc\d+\.marathon\.l4lb\.thisdcos\.directory\?/,
    status: /scv\d+/,
  },
  {
    title: 'the backend has moved to an isolated network',
    async strike({ stage, name, backend }) {
      const ports = [{ port: 8080, vips: [`/${name}:80`] }]
      await stage.serve(await stage.launch({ name, ports }, { network: 'blue' }))
      await stage.cluster.mesos.kill(backend.taskId)
      return undefined
    },
    code: 'isolation',
    says: /from dcos to blue.*navstar networks set blue --allow dcos/,
  },
  {
    title: 'a firewall in the container drops the port',
    async strike({ stage, backend }) {
      await stage.filter(backend.namespace, 'input', 'tcp dport 8080 drop')
      return undefined
    },
    code: 'firewall',
    says: /listens, but a firewall on that host or in the container drops/,
  },
  {
    title: 'a task on another node has an invalid label',
    async strike({ stage, name }) {
      await stage.serve(
        await stage.launch({
          name: 'mislabelled',
          ports: [{ port: 8080, vips: [`/${name}-new:http`] }],
        }),
      )
      return { target: `${name}-new.${ZONE}:80` }
    },
    code: 'label',
    says: /A label on host 10\.99\.0\.2 asks for this VIP.*mislabelled/,
    status: /mislabelled/,
  },
  {
    title: 'a host firewall drops the tunnel',
    async strike({ stage, backend }) {
      await stage.filter(backend.host.sandbox.namespace, 'input', 'udp dport 64000 drop')
      return undefined
    },
    code: 'firewall',
    says: /tunnel between hosts 10\.99\.0\.\d and 10\.99\.0\.2 is blocked.*UDP port 64000/,
  },
  {
    title: 'a switch port drops large packets',
    async strike({ stage, backend }) {
      // A virtual link passes a GSO packet of any size, which a NIC would first cut into segments.
      await ipIn(backend.namespace, ['link set eth0 gso_max_segs 1'])
      await ipIn(stage.sandbox.fabric, ['link set h2 mtu 1400'])
      stage.defer(() => ipIn(stage.sandbox.fabric, ['link set h2 mtu 1500']))
      return undefined
    },
    code: 'mtu',
    says: /drops pings above 135\d\..*navstar networks set dcos --mtu 135\d/,
    status: /MTU/,
  },
  {
    title: 'the host of the only backend has lost power',
    isOnSpareHost: true,
    async strike({ stage, backend, server }) {
      server.expectExit()
      await stage.cluster.kill(backend.host.name)
      stage.defer(async () => {
        await backend.host.powerOn()
        await stage.cluster.startDaemon(backend.host)
      })
      return undefined
    },
    code: 'host-down',
    says: /Host 10\.99\.0\.\d+ is down/,
  },
  {
    title: 'a new node has the wrong key',
    async strike({ stage }) {
      const host = await stage.cluster.add()
      const keyFile = join(stage.sandbox.stateDirectory, `${host.name}.key`)
      await createKeyFile(keyFile)
      await stage.cluster.startDaemon(host, { flags: ['--gossip-key-file', keyFile] })
      stage.defer(() => stage.cluster.kill(host.name))
      return { client: { host, namespace: host.sandbox.namespace } }
    },
    code: 'not-joined',
    says: /does not see the services of other hosts/,
    status: /key/,
  },
]
