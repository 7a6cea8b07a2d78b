/**
 * Follows docs/guides/discovery.md on the tutorial's cluster. Traefik runs on host 2 under ufw, and
 * Prometheus on host 3 under firewalld. The client is the router. The cases depend on their order.
 */
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import type { Lan } from '../../../../testbed/lan/lan.ts'
import { configure } from '../../../../testbed/lan/outside.ts'
import { countDuring, startReplica } from '../../../../testbed/lan/replicas.ts'
import { PROMETHEUS_PROGRAMS, requireFeature, TRAEFIK_PROGRAM } from '../../../feature.ts'
import { POLL_OPTIONS } from './poll.ts'

const CATALOG = 'http://198.51.100.1:680'

const ENABLE_LABELS = "echo 'catalog-labels: [traefik., prometheus.]' >>/etc/navstar/config.yaml"
const ENABLE_LISTENER = `(umask 077; openssl rand -hex 32 >/etc/navstar/catalog-token)
  echo 'catalog-token: /etc/navstar/catalog-token' >>/etc/navstar/config.yaml`

const START_TRAEFIK = `navstar networks add proxy --subnet 10.9.0.0/16/24 --isolated yes
  navstar networks set navstar --allow proxy
  NOMAD_TOKEN=$(cat /etc/navstar/catalog-token) docker run -d --name traefik -e NOMAD_TOKEN --network proxy \\
  -l VIP_0=/traefik:80 -l VIP_0_PUBLISH=80 -l VIP_1=/traefik:443 -l VIP_1_PUBLISH=443 \\
  -v ${TRAEFIK_PROGRAM}:/usr/bin/traefik busybox traefik \\
  --entryPoints.web.address=:80 --entryPoints.websecure.address=:443 --serversTransport.maxIdleConnsPerHost=-1 \\
  --providers.nomad.endpoint.address=${CATALOG} \\
  --providers.nomad.exposedByDefault=false --providers.nomad.refreshInterval=500ms`

const scrapeJob = (name: string, path: string) => `
  - job_name: ${name}
    scrape_interval: 500ms
    http_sd_configs:
      - url: ${CATALOG}/v1/prometheus/${path}
        authorization: { type: Bearer, credentials_file: /token }
        refresh_interval: 500ms
    relabel_configs:
      - { source_labels: [__meta_navstar_node], target_label: node }`

const START_PROMETHEUS = `cat >/root/prometheus.yaml
  docker run -d --name prometheus --network navstar -v /root/prometheus.yaml:/prometheus.yaml \\
    -v /etc/navstar/catalog-token:/token -v ${join(PROMETHEUS_PROGRAMS, 'prometheus')}:/usr/bin/prometheus \\
    busybox prometheus --config.file=/prometheus.yaml --storage.tsdb.path=/tmp/data`

/** Every response is a metric, so that Prometheus can scrape it. */
const NGINX_CONF = `daemon off; user root; events {}
  http { access_log off; server { listen 8080; return 200 'replica{name="$hostname"} 1\\n'; } }`

/** The labels are those of Traefik's Docker provider. The VIP's port is not the container's. */
const REPLICA_FLAGS = [
  'VIP_0=/routed:80',
  'VIP_0_PORT=8080',
  'VIP_0_RETRY=30s',
  'traefik.enable=true',
  'traefik.docker.network=navstar',
  'traefik.http.routers.routed.rule=Path(`/`)',
  'traefik.http.routers.routed.middlewares=marked@docker',
  'traefik.http.middlewares.marked.headers.customresponseheaders.X-Marked=yes',
  'traefik.http.services.routed.loadbalancer.server.port=8080',
  'prometheus.io/scrape=true',
]
  .map((label) => `-l '${label}'`)
  .join(' ')

const COMPOSE_FILE = `services:
  web:
    image: nginx
    labels:
      VIP_0: /web
      traefik.enable: true
      traefik.http.routers.wiki.rule: Host(\`wiki.example.com\`)
      traefik.http.routers.wiki.tls: true
      traefik.http.services.wiki.loadbalancer.sticky.cookie: true
`

export function describeCatalog(getLan: () => Lan): void {
  const host = (number: number) => getLan().host(number)
  const read = async (number: number, script: string) => (await host(number).try(script)).output

  async function start(number: number, name: string): Promise<void> {
    await host(number).write('/root/nginx.conf', NGINX_CONF)
    const flags = `--hostname ${name} -v /root/nginx.conf:/etc/nginx/nginx.conf ${REPLICA_FLAGS}`
    await startReplica(host(number), { name, flags })
  }

  /** Returns the node and the health of each of a job's current targets. */
  async function listTargets(job: string): Promise<string[]> {
    const text = await host(3).sh('docker exec prometheus curl -s 127.0.0.1:9090/api/v1/targets')
    const targets: { labels: Record<string, string>; health: string }[] =
      JSON.parse(text).data.activeTargets
    const own = targets.filter(({ labels }) => labels['job'] === job)
    return own.map(({ labels, health }) => `${labels['node']} ${health}`).sort()
  }

  describe('Traefik and Prometheus', () => {
    beforeEach(async (ctx) => {
      for (const feature of ['traefik', 'prometheus'] as const) await requireFeature(ctx, feature)
    })

    test('discover a replica on another host by its labels', async () => {
      const enable = (number: number, ...scripts: string[]) =>
        host(number).sh([ENABLE_LABELS, ...scripts, 'navstar config reload'].join('\n'))
      const jobs = `scrape_configs:${scrapeJob('tasks', 'tasks')}${scrapeJob('nodes', 'nodes?port=62443')}`
      await Promise.all([
        enable(1).then(() => start(1, 'routed1')),
        enable(2, ENABLE_LISTENER)
          .then(() => configure(host(2), ['publish-ports: [80, 443]']))
          .then(() => host(2).sh(START_TRAEFIK)),
        enable(3, ENABLE_LISTENER).then(() => host(3).sh(START_PROMETHEUS, jobs)),
      ])
      await expect
        .poll(() => read(0, 'curl -sim2 10.99.0.2'), POLL_OPTIONS)
        .toMatch(/X-Marked: yes.*routed1/s)
      await expect.poll(() => listTargets('tasks'), POLL_OPTIONS).toEqual(['host1 up'])
      expect((await listTargets('nodes')).join()).toMatch(/^host1 \w+,host2 \w+,host3 \w+$/)
    })

    test('read labels that are closed to other containers, local users and other machines', async () => {
      const statusOf = (url: string) =>
        `curl -sm1 -o /dev/null -w '%{http_code}' ${url}/v1/services`
      const token = await host(2).sh('cat /etc/navstar/catalog-token')
      const withToken = `${statusOf(CATALOG)} -H 'X-Nomad-Token: ${token}'`
      const statuses = await Promise.all([
        read(2, withToken),
        read(2, `docker exec site ${statusOf(CATALOG)}`),
        read(2, statusOf('127.0.0.1:62080')),
        read(0, `ip route replace default via 10.99.1.2; ${withToken}`),
      ])
      expect(statuses).toEqual(['200', '401', '404', '000'])
    })

    test('follow the only replica to another host, and through restarts of the daemons, without a failed request', async () => {
      const load = { name: '10.99.0.2', port: 80, perSecond: 40 }
      const counts = await countDuring(getLan().router, load, async () => {
        await host(1).sh('docker stop routed1; docker rm routed1')
        await expect
          .poll(() => read(2, 'navstar status'), POLL_OPTIONS)
          .toContain('wait for a backend')
        await start(3, 'routed2')
        await expect.poll(() => read(0, 'curl -sm2 10.99.0.2'), POLL_OPTIONS).toContain('routed2')
        await Promise.all([2, 3].map((number) => host(number).sh('systemctl restart navstar')))
        await expect.poll(() => listTargets('tasks'), POLL_OPTIONS).toEqual(['host3 up'])
      })
      expect(counts).toMatchObject({ failedConnects: 0, lostRequests: 0 })
      expect(counts.served).toBeGreaterThan(40)
    })

    test('serve a Compose project with HTTPS and sticky sessions, once its network is allowed', async () => {
      const inProject = (script: string) => host(1).sh(`cd /root/wiki; ${script}`)
      await host(1).write('/root/wiki/compose.yaml', COMPOSE_FILE)
      await inProject(`navstar compose init --yes; docker compose --progress quiet up -d web
        navstar networks set wiki.default --allow proxy`)
      const request =
        'curl -skim2 --resolve wiki.example.com:443:10.99.0.2 https://wiki.example.com'
      await expect.poll(() => read(0, request), POLL_OPTIONS).toMatch(/ 200.*set-cookie/is)
      const toProxy = `curl -sSm2 ${await host(2).sh('docker exec traefik hostname -i')}`
      await host(1).sh(toProxy)
      expect(await read(1, `docker exec wiki-web-1 ${toProxy}`)).toContain('(7)')
      await Promise.all([
        inProject('docker rm -f wiki-web-1; navstar compose remove --yes'),
        host(2).sh('docker rm -f traefik; navstar networks remove proxy --yes'),
        host(3).sh('docker rm -f prometheus routed2'),
      ])
    })
  })
}
