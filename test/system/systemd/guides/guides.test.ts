/**
 * Follows the guides on one cluster of three installed hosts. Most tests start by removing the
 * containers and options of earlier ones. The tests depend on their order.
 */
import { afterAll, beforeEach, expect, test, vi } from 'vitest'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import { Lan } from '../../../../testbed/lan/lan.ts'
import { installWireguardGo } from '../../../../testbed/lan/wireguard.ts'
import { follow, readBlocks, type Step } from '../../../docs/manual.ts'
import { requireFeature, TRAEFIK_PROGRAM } from '../../../feature.ts'
import { POLL_OPTIONS } from '../cluster/poll.ts'
import { startNomad } from './nomad.ts'

/** There is no registry, so the images that the guides name are made from the hosts' own. */
const PREPARE = `
  cp /etc/navstar/config.yaml /root
  docker tag postgres postgres:alpine
  docker tag nginx nginx:alpine
  mkdir /root/shop; cp '${CHECKOUT}/examples/shop/compose.yaml' /root/shop`

const RESET = `
  docker ps -aq | xargs -r docker rm -f
  rm -f /etc/navstar/services.yaml
  cmp -s /root/config.yaml /etc/navstar/config.yaml || { cp /root/config.yaml /etc/navstar; systemctl restart navstar; }`

const CREATE_BLOG = `mkdir -p /root/blog; cd /root/blog
  echo 'services: { web: { image: nginx } }' >compose.yaml; navstar compose init --yes`

const WITH_TRAEFIK = {
  replace: { 'traefik:v3': `-v ${TRAEFIK_PROGRAM}:/usr/bin/traefik busybox traefik` },
}

let lan: Lan
const sh = (host: number, script: string) => lan.host(host).sh(script)
const onAll = (script: string) => Promise.all(lan.hosts.map((host) => host.sh(script)))

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(3)
  await lan.createCluster()
  await onAll(PREPARE)
})
afterAll(() => lan?.close())

async function reset(): Promise<void> {
  await onAll(RESET)
  await vi.waitFor(() => sh(1, 'navstar status --cluster'), POLL_OPTIONS)
}

test('Docker', async () => {
  await follow(lan, 'guides/docker.md')
  await lan.setNames(['192.0.2.80 example.com'])
  await follow(lan, 'guides/dns.md')
  await follow(lan, 'guides/ui.md')
  await follow(lan, 'guides/firewalls.md')
})

test('the services file', async () => {
  await reset()
  await sh(0, 'mkdir /www; echo ok >/www/healthz; systemd-run busybox httpd -f -p 8080 -h /www')
  await follow(lan, 'guides/services-file.md')
})

test('container networks', async () => {
  await reset()
  await follow(lan, 'guides/overlay.md')
})

test('monitoring', async () => {
  await follow(lan, 'guides/monitoring.md')
})

test('troubleshooting', async () => {
  await reset()
  await follow(lan, 'guides/troubleshooting.md')
})

test('Compose', async () => {
  await reset()
  const copyOverride = async ({ host, command }: Step) => {
    const path = '/root/shop/compose.override.yaml'
    if (host > 1 && command.startsWith('docker compose'))
      await lan.host(host).write(path, await sh(1, `cat ${path}`))
  }
  await sh(1, CREATE_BLOG)
  await follow(lan, 'guides/compose.md', { directory: '/root/shop', before: copyOverride })
})

test('publishing, with the project of the Compose guide', async (ctx) => {
  await requireFeature(ctx, 'traefik')
  await follow(lan, 'guides/discovery.md#enable-the-catalog')
  const labels = readBlocks('guides/publish.md').findLast(({ language }) => language === 'yaml')
  await lan.host(2).write('/root/shop/labels.yaml', labels?.text ?? '')
  await sh(2, 'echo COMPOSE_FILE=compose.yaml:compose.override.yaml:labels.yaml >>/root/shop/.env')
  const output = await follow(lan, 'guides/publish.md', {
    ...WITH_TRAEFIK,
    directory: '/root/shop',
  })
  expect(output).not.toContain('no backend is active')
})

test('discovery', async (ctx) => {
  await requireFeature(ctx, 'traefik')
  await reset()
  await sh(1, 'navstar networks remove proxy --yes')
  await follow(lan, 'guides/discovery.md', WITH_TRAEFIK)
})

test('Nomad', async (ctx) => {
  await requireFeature(ctx, 'nomad')
  await reset()
  await startNomad(lan.host(1))
  await vi.waitFor(() => sh(1, 'ls /opt/cni/config/navstar.conflist'), POLL_OPTIONS)
  const awaitReload = () => vi.waitFor(() => sh(1, 'navstar check cni'), POLL_OPTIONS)
  await follow(lan, 'guides/nomad.md', {
    before: async ({ command }) => command === 'navstar status' && awaitReload(),
  })
  expect(await sh(2, 'navstar networks add jobs --subnet 10.17.0.0/16/24')).toContain(
    'systemctl reload nomad',
  )
  await sh(1, 'systemctl reload nomad')
  await awaitReload()
  await sh(1, 'nomad job stop web')
})

test('the resolver and Docker’s networks', async () => {
  await reset()
  await follow(lan, 'guides/resolver.md')
  await follow(lan, 'guides/cni.md#docker')
})

test('the store', async () => {
  await follow(lan, 'guides/store.md')
})

test('encryption', async () => {
  await installWireguardGo(lan)
  await follow(lan, 'guides/encryption.md')
})

test('keys', async () => {
  await follow(lan, 'guides/keys.md')
})

test('leaving', async () => {
  await sh(1, 'navstar cluster store move host1; docker run -d --network navstar --name web nginx')
  await follow(lan, 'guides/membership.md#take-a-host-out')
})

test('installation', async () => {
  await sh(1, 'dpkg --purge navstar')
  const replace = { 'apt install': 'dpkg --install', ', seeds.example.com': '' }
  await follow(lan, 'guides/install.md', { directory: lan.folder, replace })
})
