/**
 * DC/OS' acceptance matrix for VIPs: 3 kinds of container × 3 networks of the server × 3 networks of
 * the client × named or literal VIP × same or other host = 108 cells, on each dataplane.
 *
 * **Source:** dcos `packages/dcos-integration-test/extra/test_networking.py` (test_vip, test_vip_ipv6)
 */
import { join } from 'node:path'
import { afterAll, describe, expect, it, type TestContext } from 'vitest'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { removeCgroups } from '../../../testbed/sandbox/processes.ts'
import { createSandbox, type OwnedSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { DOCKER_PACKAGES, FREEZER, requireFeature } from '../../feature.ts'
import { type Agent, mesosCgroupOf, openAgents, SOON } from './acceptance-cluster.ts'
import type { RealTask } from './real-mesos.ts'

const KINDS = ['mesos', 'pod', 'docker'] as const
const NETWORKS = ['host', 'bridge', 'container'] as const

/** Each application runs on both hosts. Only its instance on h1 has VIPs. */
interface Application {
  readonly kind: (typeof KINDS)[number]
  readonly network: (typeof NETWORKS)[number]
  readonly name: string
  readonly port: number
  readonly literalVip: string
  readonly overlay: string
}

const APPLICATIONS: readonly Application[] = KINDS.flatMap((kind) =>
  NETWORKS.map((network) => ({ kind, network, name: `${kind}-${network}`, overlay: 'dcos' })),
).map((each, index) => ({ ...each, port: 31_000 + index, literalVip: `10.1.2.${index + 1}` }))

const IPV6_APPLICATION: Application = {
  kind: 'docker',
  network: 'container',
  overlay: 'dcos6',
  name: 'docker-ipv6',
  port: 31_100,
  literalVip: '[fd07::1]',
}

/** The task answers with its name, and fetches the URL that follows `/cgi-bin/get?`. */
function buildTask(application: Application, host: ClusterHost): RealTask {
  const { kind, network, port, literalVip, overlay } = application
  const name = `${application.name}-${host.name}`
  const busybox = join(kind === 'docker' ? '/' : DOCKER_PACKAGES, 'bin/busybox')
  const ownPort = network === 'bridge' ? 8080 : port
  const get = `${busybox} timeout 3 ${busybox} wget -qO- "$QUERY_STRING" 2>&1 || echo status $?`
  const proxy = `#!${busybox} sh\\necho\\n${get}\\n`
  const command = `mkdir cgi-bin; echo ${name} >index.html; printf '${proxy}' >cgi-bin/get
    chmod +x cgi-bin/get; exec ${busybox} httpd -f -p ${ownPort}`
  const vips = host.number === 1 ? [`/${name}:80`, `${literalVip}:80`] : []
  return {
    name,
    network,
    command,
    ports: [{ port: ownPort, vips, ...(network === 'bridge' && { hostPort: port }) }],
    ...(kind === 'pod' && { pod: name }),
    ...(kind === 'docker' && { dockerNetwork: overlay }),
  }
}

/** Makes the instance of `client` on `host` fetch a URL, and returns the response or the error. */
async function fetchFrom(host: ClusterHost, client: Application, url: string): Promise<string> {
  const name = `${client.name}-${host.name}.marathon.containerip.dcos.thisdcos.directory`
  const proxy = `http://${name}:${client.network === 'bridge' ? 8080 : client.port}/cgi-bin/get`
  return (await host.run(['curl', '-sg', '-m', '10', `${proxy}?${url}`]).catch(String)).trim()
}

function namedVipOf({ name }: Application): string {
  return `${name}-h1.marathon.l4lb.thisdcos.directory`
}

let owned: OwnedSandbox | undefined
let opening: Promise<readonly [Agent, Agent]> | undefined

async function launchApplications(): Promise<readonly [Agent, Agent]> {
  owned = await createSandbox(`t${process.pid.toString(36)}`)
  const agents = await openAgents(owned.sandbox)
  const launching = agents.map(async ({ host }) => {
    for (const each of [...APPLICATIONS, IPV6_APPLICATION]) await host.launch(buildTask(each, host))
  })
  await Promise.all(launching)
  return agents
}

/** Waits until every task runs and each host reaches every VIP, so that no cell needs a retry. */
async function untilServing({ host }: Agent): Promise<void> {
  for (const each of [...APPLICATIONS, IPV6_APPLICATION]) {
    const toItself = `http://127.0.0.1:${each.network === 'bridge' ? 8080 : each.port}/`
    await expect.poll(() => fetchFrom(host, each, toItself), SOON).toBe(`${each.name}-${host.name}`)
    const isServed = (text: string) => text.includes(`"${namedVipOf(each)}`)
    await host.waitFor('/v1/navstar/vips', isServed)
  }
  const listRules = () => host.run(['iptables', '-S', 'DOCKER-ISOLATION-STAGE-2', '1'])
  await expect.poll(listRules, SOON).toContain('NAVSTAR-LOCAL')
}

afterAll(async () => {
  await opening?.catch(() => undefined) // The test that opened it has already failed.
  await owned?.close()
  for (const number of [1, 2])
    if (owned) await removeCgroups(join(FREEZER, mesosCgroupOf(owned.sandbox, number)))
})

describe.for(['nftables', 'ebpf'] as const)(
  'on dataplane %s',
  { timeout: 300_000 },
  (dataplane) => {
    let switching: Promise<readonly ClusterHost[]> | undefined
    const open = async (ctx: TestContext): Promise<readonly ClusterHost[]> => {
      for (const feature of ['root', dataplane, 'mesos', 'docker', 'cni-plugins'] as const)
        await requireFeature(ctx, feature)
      opening ??= launchApplications()
      switching ??= opening.then(async (agents) => {
        if (dataplane !== 'nftables')
          for (const agent of agents) await agent.restartDaemon(dataplane)
        await Promise.all(agents.map(untilServing))
        return agents.map(({ host }) => host)
      })
      return await switching
    }

    const cells = APPLICATIONS.flatMap((server) =>
      APPLICATIONS.filter(({ kind }) => kind === server.kind).flatMap((client) =>
        (['named', 'literal'] as const).flatMap((vip) =>
          (['the same', 'another'] as const).map((place) => ({ server, client, vip, place })),
        ),
      ),
    )

    it.for(cells)(
      '$client.name reaches the $vip VIP of $server.name on $place host',
      async ({ server, client, vip, place }, ctx) => {
        const host = (await open(ctx))[place === 'the same' ? 0 : 1] ?? expect.unreachable()
        const url = `http://${vip === 'named' ? namedVipOf(server) : server.literalVip}/`
        expect(await fetchFrom(host, client, url)).toBe(`${server.name}-h1`)
      },
    )

    it('Docker containers on dcos6 reach each other by VIP and by name, over IPv6', async (ctx) => {
      const [, h2 = expect.unreachable()] = await open(ctx)
      const { name, port, literalVip } = IPV6_APPLICATION
      const lookUp = async (target: string) =>
        (await h2.run(['getent', 'ahostsv6', target])).split(' ')[0]
      const [container, vip] = [`${name}-h1.marathon.mesos`, namedVipOf(IPV6_APPLICATION)]
      expect(await lookUp(container)).toMatch(/^fd01:b:/)
      const targets = [`[${await lookUp(container)}]:${port}`, `[${await lookUp(vip)}]`, vip]
      for (const target of [...targets, literalVip])
        expect(await fetchFrom(h2, IPV6_APPLICATION, `http://${target}/`), target).toBe(
          `${name}-h1`,
        )
    })

    it('the firewall still drops forwarded traffic that goes to no VIP', async (ctx) => {
      const [h1 = expect.unreachable()] = await open(ctx)
      const find = (name: string) =>
        APPLICATIONS.find((each) => each.name === name) ?? expect.unreachable()
      const unlabelled = `http://10.99.0.2:${find('mesos-host').port}/`
      expect(await fetchFrom(h1, find('docker-bridge'), unlabelled)).toBe('mesos-host-h2')
      expect(await fetchFrom(h1, find('mesos-bridge'), unlabelled)).toContain('status 143')
    })
  },
)
