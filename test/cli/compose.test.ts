import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { parseComposeProject } from '../../src/cli/compose/config.ts'
import { listObstacles } from '../../src/cli/compose/obstacles.ts'
import { formatOverride, isGenerated, isUnedited } from '../../src/cli/compose/override.ts'
import { planNetworks } from '../../src/cli/compose/plan.ts'

const HOST = { resolver: '198.51.100.1', stateDirectory: '/var/lib/navstar' }

const on = (...keys: string[]) => ({ networks: Object.fromEntries(keys.map((key) => [key, null])) })
const projectOf = (services: object, networks: object = {}) =>
  parseComposeProject({ name: 'shop', services, networks })

test('services reach each other exactly if they share a network', () => {
  const services = {
    proxy: on('front'),
    web: on('front', 'back'),
    db: on('back'),
    cron: { network_mode: 'host' },
  }
  expect(planNetworks(projectOf(services, { back: { internal: true } }))).toMatchObject([
    { name: 'shop.front', allow: ['shop.back.front'], internal: false },
    { name: 'shop.back.front', allow: ['shop.back', 'shop.front'], internal: false },
    { name: 'shop.back', allow: ['shop.back.front'], internal: true, project: { names: ['db'] } },
  ])
})

test('a service keeps its aliases, external networks and DNS settings', () => {
  const project = projectOf(
    {
      db: {
        networks: { default: { aliases: ['Store'] }, edge: { aliases: ['public'] } },
        hostname: 'node1',
      },
      app: { ...on('default'), links: ['db:database'], dns: ['10.0.0.2'], dns_opt: ['ndots:2'] },
    },
    { edge: { external: true } },
  )
  const [plain, own] = planNetworks(project)
  expect(plain).toMatchObject({
    allow: [own?.name],
    project: { names: ['database', 'db', 'node1', 'store'] },
  })
  expect(own?.project).toMatchObject({ options: ['ndots:2'], ownDns: true })
  const { services } = parse(formatOverride(project, HOST), { logLevel: 'error' })
  expect(services.db.networks).toEqual({
    'navstar.default': { aliases: ['Store', 'database'] },
    edge: { aliases: ['public'] },
  })
  expect(services.app).toMatchObject({ dns: ['198.51.100.1', '10.0.0.2'], dns_opt: [] })
})

test('a service with an external network is not confined by its internal one', () => {
  const networks = { back: { internal: true }, edge: { external: true } }
  expect(
    planNetworks(projectOf({ db: on('back'), web: on('back', 'edge') }, networks)),
  ).toMatchObject([
    { name: 'shop.back', internal: true, allow: ['shop.back.open'] },
    { name: 'shop.back.open', internal: false },
  ])
})

test('settings that would silently change their meaning are named', () => {
  const check = (url: string) => ({
    labels: { VIP_0: '/web:80' },
    healthcheck: { test: ['CMD', 'curl', url] },
  })
  const project = projectOf(
    {
      web: { ...on('default'), ...check('http://web/ok'), links: ['one:db'] },
      two: { ...on('default'), ...check('http://localhost/web'), links: ['two:db'] },
    },
    {
      default: {
        name: 'shop_default',
        driver_opts: { 'com.docker.network.bridge.host_binding_ipv4': '127.0.0.1' },
      },
    },
  )
  expect(listObstacles(project).map((text) => text.split(':')[0])).toEqual([
    'services.web.healthcheck',
    'networks.default.driver_opts',
    'links',
  ])
})

test('an edit of the generated file is detected', () => {
  const text = formatOverride(projectOf({ db: on('default') }), HOST)
  const edited = text.replace('read_only: true', 'read_only: false')
  expect(
    [text, edited, 'services: {}'].map((each) => [isGenerated(each), isUnedited(each)]),
  ).toEqual([
    [true, true],
    [true, false],
    [false, false],
  ])
})

test('each key that cannot span hosts is named, and no other', () => {
  const mount = (type: string, source: string, read_only = false) => ({ type, source, read_only })
  const harmless = [mount('bind', '/var/run/docker.sock'), mount('bind', '/srv/app.conf', true)]
  const project = projectOf({
    db: {
      networks: { default: { ipv4_address: '172.20.0.5' } },
      volumes: [mount('volume', 'data')],
    },
    web: { ...on('default'), volumes: [mount('volume', 'uploads'), ...harmless] },
    cron: { ...on('default'), volumes: [mount('volume', 'uploads', true), ...harmless] },
    vpn: { network_mode: 'service:web', volumes_from: ['web'] },
  })
  expect(
    listObstacles(project).map((text) =>
      text
        .split(/: |, /)
        .slice(0, text.startsWith('volumes') ? 3 : 1)
        .join(),
    ),
  ).toEqual([
    'services.db.networks.default.ipv4_address',
    'services.vpn.network_mode',
    'services.vpn.volumes_from',
    'volumes,web,cron share uploads',
  ])
})

test('a service requires only the dependencies that must share its host', () => {
  const healthy = { condition: 'service_healthy', required: true }
  const app = {
    network_mode: 'service:vpn',
    profiles: ['tools'],
    depends_on: { db: healthy, vpn: healthy },
  }
  const project = projectOf({ db: on('default'), vpn: on('default'), app })
  const { services } = parse(formatOverride(project, HOST), { logLevel: 'error' })
  expect(services.app).toEqual({
    profiles: ['app', 'tools'],
    depends_on: { db: { ...healthy, required: false } },
  })
})

test('dropped network keys are named, and so is a profile that starts a dependency', () => {
  const services = {
    db: { networks: { back: { priority: 1 } }, profiles: ['all'] },
    app: { ...on('front'), profiles: ['all'], depends_on: { db: {} } },
  }
  const networks = {
    front: { name: 'shop_front', ipam: {} },
    back: {
      name: 'shop_back',
      ipam: { config: [{ subnet: '192.168.203.0/24' }] },
      enable_ipv4: false,
    },
  }
  expect(listObstacles(projectOf(services, networks)).map((text) => text.split(':')[0])).toEqual([
    'networks.back.ipam',
    'networks.back.enable_ipv4',
    'services.db.networks.back.priority',
    'services.app.profiles',
  ])
})
