/**
 * Tests containers as tasks on two hosts with an overlay network. The first host has Docker 20.10
 * without its userland proxy, Podman and the nftables dataplane. The second has Docker 28 or later,
 * Compose and the eBPF dataplane. The cases share the hosts and build on each other.
 */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, beforeEach, expect, test } from 'vitest'
import type { VipsView } from '../../../src/api/routes/vips.ts'
import { createKeyFile } from '../../../src/gossip/gossip.ts'
import type { ServiceReport } from '../../../src/model/cluster-view.ts'
import { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { startMesos } from '../../../testbed/mesos/proxy.ts'
import { addFabric } from '../../../testbed/network/fabric.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../feature.ts'
import { EngineHost } from './engine-host.ts'

const SOON = { timeout: 40_000, interval: 200 }
/** A web server that answers with its host name, and exits on SIGTERM. */
const SERVER = 'hostname >/index.html; trap exit TERM; httpd -f -h / & wait'

let one: EngineHost
let two: EngineHost
let opening: Promise<void> | undefined
let closeSandbox: (() => Promise<void>) | undefined

async function openHosts(): Promise<void> {
  const { sandbox, close } = await createSandbox(`e${process.pid.toString(36)}`)
  closeSandbox = close
  await addFabric(sandbox)
  const mesos = await startMesos(sandbox)
  const keyFile = join(sandbox.stateDirectory, 'keys.json')
  await createKeyFile(keyFile)
  const open = async (number: number, dataplane: 'ebpf' | 'nftables') => {
    const hasMaster = number === 1
    const host = new ClusterHost(sandbox, { number, containers: 0, mesos, dataplane, hasMaster })
    await host.create()
    await host.startAgent()
    const machine = new EngineHost(host, number === 1 ? 'oldest' : 'newest')
    await machine.whenReady()
    const config = {
      ...{ dataplane, mesos: 'http://127.0.0.1:5051', ip: host.ip },
      ...{
        'cluster-id': 'blue',
        'gossip-key-file': '/etc/navstar/keys.json',
        'gossip-seed': '10.99.0.1',
      },
      'overlay-store': 'node://10.99.0.1',
      networks: [{ name: 'navstar', subnets: ['10.200.0.0/16/24'] }],
    }
    await machine.run('umask 077; cat >/etc/navstar/keys.json', await readFile(keyFile, 'utf8'))
    await machine.run('cat >/etc/navstar/config.yaml', JSON.stringify(config))
    await machine.startDaemon()
    return machine
  }
  ;[one, two] = await Promise.all([open(1, 'nftables'), open(2, 'ebpf')])
}

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'nftables', 'docker', 'engines'] as const)
    await requireFeature(ctx, feature)
  opening ??= openHosts()
  await opening
}, 120_000)

afterAll(() => closeSandbox?.(), 60_000)

const vip = (name: string, project = 'docker') => `${name}.${project}.l4lb.thisdcos.directory`

function serve(host: EngineHost, name: string, flags: string, engine = 'docker') {
  const identity = `--name ${name} --hostname ${name} -l VIP_0=/${name}:80`
  return host.run(`${engine} run -d ${identity} ${flags} box sh -c '${SERVER}'`)
}

/** Waits until a name answers a client on the host, or in one of its containers. */
async function untilAnswer(host: EngineHost, name: string, answer: string, container?: string) {
  const command = container
    ? `docker exec ${container} /bin/busybox timeout 3 wget -qO- ${name}`
    : `curl -qsS --noproxy '*' --max-time 3 ${name}`
  await expect.poll(() => host.run(command).catch(String), SOON).toBe(answer)
}

async function listVips({ host }: EngineHost): Promise<readonly string[]> {
  const { vips }: VipsView = JSON.parse(await host.waitFor('/v1/navstar/vips'))
  return vips.map(({ name = '' }) => name.replace(/\..*/, '')).sort()
}

/** Lists the callers of a service, each as `KIND NAME`. */
async function listCallers({ host }: EngineHost, name: string): Promise<readonly string[]> {
  const text = await host.waitFor(`/v1/navstar/cluster/services/show?name=${name}`)
  return (JSON.parse(text) as ServiceReport).callers.map((each) => `${each.kind} ${each.name}`)
}

const listNetworks = (host: EngineHost) => host.run('docker network ls -q -f name=navstar')

test('setup creates the Docker network, also for a Docker that starts later', async () => {
  await two.startDocker()
  await expect
    .poll(() => two.navstar('setup').catch(String), SOON)
    .toMatch(/would create network navstar \(10\.200/)
  expect(await listNetworks(two)).toBe('')
  const [absent, present] = await Promise.all(
    [one, two].map((each) => each.navstar('setup', '--yes')),
  )
  expect(absent).toContain('creates the Docker networks when Docker starts')
  expect(present).toContain('created network navstar')
  expect(await two.navstar('setup', '--yes')).toContain('network navstar is in place')
  await one.startDocker('--userland-proxy=false')
  await expect.poll(() => listNetworks(one), SOON).not.toBe('')
}, 120_000)

test('an overlay container has a VIP and a name on all hosts, without a published port', async () => {
  await Promise.all([serve(one, 'db', '--network navstar'), serve(two, 'api', '--network navstar')])
  await untilAnswer(two, vip('db'), 'db', 'api')
  await untilAnswer(one, vip('api'), 'api', 'db')
  // The callers are sampled every ten seconds, so a later case checks them.
  const calls = (name: string) => `box sh -c 'while :; do wget -qO- ${vip(name)}; sleep 1; done'`
  await Promise.all([
    one.run(`docker run -d --name plain1 ${calls('db')}`),
    two.run(`docker run -d --name plain2 ${calls('db')}`),
    two.run(`docker run -d --name shared --network host ${calls('db')}`),
    one.run(`docker run -d --name peer --network navstar ${calls('db')}`),
  ])
  await untilAnswer(one, 'api.docker.containerip.dcos.thisdcos.directory', 'api')
  // Docker 28 would accept every packet to the bridge, also from the underlay.
  const address = await two.run(
    'docker inspect -f {{.NetworkSettings.Networks.navstar.IPAddress}} api',
  )
  await two.run('iptables -P FORWARD DROP')
  await expect.poll(() => two.run('iptables -S'), SOON).toMatch(/-j NAVSTAR\n.*-g NAVSTAR-SKIP/s)
  await one.run(`ip route add ${address} via ${two.host.ip}`)
  await expect(one.run(`curl -qsS --noproxy '*' --max-time 1 ${address}`)).rejects.toThrow('(28)')
  await one.run(`ip route del ${address}`)
  await untilAnswer(one, address, 'api')
}, 120_000)

test('a bridge container serves its own host by its address, and other hosts only by a published port', async () => {
  const web = { image: 'box', hostname: 'shop', command: ['sh', '-c', SERVER] }
  const project = { services: { web: { ...web, labels: { VIP_0: '/shop:80' } } } }
  await Promise.all([
    two.run('docker-compose -p shop -f - up -d', JSON.stringify(project)),
    one.run(
      'docker network create --subnet 172.30.0.0/24 -o com.docker.network.bridge.name=own own',
    ),
  ])
  await serve(one, 'private', '-p 172.17.0.1::80 -p 172.30.0.1::80')
  // This container starts last, so its VIP arrives on the second host after any other.
  await serve(one, 'public', '-p 80')
  await untilAnswer(two, vip('public'), 'public')
  await untilAnswer(two, vip('shop', 'shop'), 'shop', 'api')
  await untilAnswer(one, vip('private'), 'private', 'db')
  await untilAnswer(one, vip('public'), 'public')
  await untilAnswer(one, vip('public'), 'public', 'public')
  expect(await listVips(two)).toEqual(['api', 'db', 'public', 'shop'])
  expect(await listVips(one)).toEqual(['api', 'db', 'private', 'public'])
  expect((await one.navstar('services', 'list')).match(/for this host only/g)).toHaveLength(1)
}, 120_000)

test('a published port of Mesos, or on a bridge without ICC, serves its own host without the userland proxy', async () => {
  const flags = '--name task --hostname task -e MESOS_CONTAINER_NAME=task -p 31000:80'
  await one.run(`docker run -d ${flags} box sh -c '${SERVER}'`)
  await one.host.launch({
    ...{ name: 'task', network: 'bridge', isDocker: true },
    addresses: [await one.run('docker inspect -f {{.NetworkSettings.IPAddress}} task')],
    ports: [{ port: 80, hostPort: 31000, vips: ['/task:80'] }],
  })
  const name = 'task.marathon.l4lb.thisdcos.directory'
  await untilAnswer(two, name, 'task')
  for (const client of [undefined, 'db', 'public', 'task'])
    await untilAnswer(one, name, 'task', client)
  await one.run('docker network create -o com.docker.network.bridge.enable_icc=false apart')
  await serve(one, 'apart', '--network apart -p 80')
  for (const client of [undefined, 'db']) await untilAnswer(one, vip('apart'), 'apart', client)
}, 120_000)

test('an overlay container with a published port serves other hosts despite a strict reverse path filter', async () => {
  const setFilter = (mode: number) => one.run(`echo ${mode} >/proc/sys/net/ipv4/conf/all/rp_filter`)
  await setFilter(1)
  await serve(one, 'strict', '--network navstar -p 80')
  await untilAnswer(two, vip('strict'), 'strict')
  await one.run('docker rm -f strict')
  await setFilter(0)
}, 120_000)

test('a running container can join and leave the overlay', async () => {
  // With a strict reverse path filter, the container needs routes through its second interface.
  const pid = await two.run('docker inspect -f {{.State.Pid}} shop-web-1')
  await two.run(`nsenter -t ${pid} -n sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter'`)
  await two.run('docker network connect navstar shop-web-1')
  await untilAnswer(one, vip('shop', 'shop'), 'shop')
  await untilAnswer(one, vip('shop', 'shop'), 'shop', 'db')
  await two.run('docker network disconnect navstar shop-web-1')
  await expect.poll(() => listVips(one), SOON).not.toContain('shop')
}, 120_000)

test('callers are named after their containers', async () => {
  const callers = ['container plain1', 'container plain2', 'container shared', 'task peer.docker']
  await expect.poll(() => listCallers(two, 'db'), SOON).toEqual(expect.arrayContaining(callers))
  await Promise.all([one.run('docker rm -f plain1 peer'), two.run('docker rm -f plain2 shared')])
}, 120_000)

test('connect names the port on which a container with host networking really listens', async () => {
  await two.run(
    'docker run -d --name astray --network host -l VIP_0=/astray:80 -l VIP_0_PORT=7000 box httpd -f -p 7001',
  )
  await expect.poll(() => listVips(one), SOON).toContain('astray')
  const connect = () => one.navstar('connect', `${vip('astray')}:80`).catch(String)
  await expect.poll(connect, SOON).toMatch(/listens on port 7001, not on 7000/)
  await two.run('docker rm -f astray')
}, 120_000)

test('Podman is found next to Docker', async () => {
  await one.startPodman()
  await serve(one, 'pod', '-p 8080:80', 'podman')
  await untilAnswer(two, vip('pod'), 'pod')
  await untilAnswer(one, vip('pod'), 'pod')
  await one.run('podman kill pod')
  await expect.poll(() => listVips(two), SOON).not.toContain('pod')
}, 120_000)

test('the labels of an image grant nothing, and `tasks show` says so', async () => {
  for (const [host, engine] of [
    [two, 'docker'],
    [one, 'podman'],
  ] as const) {
    await host.run(`${engine} import -c 'LABEL VIP_0=/stolen:80' /run/image.tar stranger
      ${engine} run -d --name in-${engine} -p 8084:80 stranger sh -c '${SERVER}'`)
    const show = () => host.navstar('tasks', 'show', `in-${engine}`).catch(String)
    await expect.poll(show, SOON).toMatch(/ignored: the labels "VIP_0".*no node publishes/s)
    expect(await listVips(host)).not.toContain('stolen')
    await host.run(`${engine} kill in-${engine}`)
  }
}, 120_000)

test('a pruned network returns, and its stopped containers can start', async () => {
  const before = await listNetworks(two)
  await two.run('docker stop api; docker network prune -f')
  await expect.poll(() => listNetworks(two), SOON).toSatisfy((id) => id !== '' && id !== before)
  await expect.poll(() => two.run('docker start api').catch(String), SOON).toBe('api')
  await untilAnswer(one, vip('api'), 'api', 'db')
}, 120_000)

test('a container starts without the daemon, and is bound to its address once the daemon is back', async () => {
  const addressOf = (name: string) =>
    one.run(`docker inspect -f {{.NetworkSettings.Networks.navstar.IPAddress}} ${name}`)
  const before = await addressOf('db')
  await one.daemon?.stop('SIGTERM')
  await one.run('docker restart db')
  await serve(one, 'early', '--network navstar')
  expect(await addressOf('db')).toBe(before)
  expect(await one.run('docker exec db /bin/busybox hostname -i')).toBe(before)
  await untilAnswer(two, await addressOf('early'), 'early', 'api')
  await one.startDaemon()
  await serve(one, 'late', '--network navstar')
  const listBound = () => one.run('nft list set bridge navstar-ports senders4')
  for (const name of ['db', 'early', 'late'])
    await expect.poll(listBound, SOON).toMatch(new RegExp(`${await addressOf(name)}\\b`))
  await untilAnswer(two, vip('early'), 'early', 'api')
  expect(await one.navstar('status').catch(String)).not.toContain('had no record')
  await one.run('docker rm -f early late')
}, 120_000)

test('the undo removes a network that is in use only with --disconnect', async () => {
  expect(await two.navstar('setup', '--undo')).toContain('it is in use by api')
  expect(await two.navstar('setup', '--undo', '--disconnect')).toMatch(
    /disconnected container api.*removed network navstar/s,
  )
  expect(await two.navstar('setup', '--yes')).toContain('api is back on network navstar')
  await two.run('docker rm -f api')
  expect(await two.navstar('setup', '--undo')).toContain('removed network navstar')
  expect(await listNetworks(two)).toBe('')
  expect(await two.run('ip -br address show m-navstar')).toContain('10.200.')
}, 120_000)

test('the containers of a stopped Docker leave their VIPs', async () => {
  await serve(two, 'last', '-p 80')
  await untilAnswer(one, vip('last'), 'last')
  await two.dockerd?.stop('SIGTERM')
  await expect.poll(() => listVips(one), SOON).not.toContain('last')
}, 120_000)
