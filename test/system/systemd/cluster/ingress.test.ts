/**
 * Publishes services on three installed hosts with strict reverse path filters, behind a switch that drops
 * forged sources. Host 1 has no firewall, host 2 has ufw and host 3 has firewalld. Host 2 uses the nftables
 * dataplane and the others eBPF. The tests depend on their order. The last ones encrypt the same cluster,
 * upgrade it and remove a member, each under load.
 */
import { join } from 'node:path'
import { afterAll, beforeEach, describe, expect, test } from 'vitest'
import { CHECKOUT } from '../../../../packaging/tree.ts'
import { Lan, USE_FIREWALLD, USE_UFW } from '../../../../testbed/lan/lan.ts'
import {
  addOutsideClient,
  configure,
  FLOATING,
  FROM_OUTSIDE,
  OUTSIDE_CLIENT,
  startEcho,
} from '../../../../testbed/lan/outside.ts'
import { makeDeb, RUNNING_VERSIONS } from '../../../../testbed/lan/releases.ts'
import { capture, installWireguardGo } from '../../../../testbed/lan/wireguard.ts'
import { requireFeature } from '../../../feature.ts'
import { POLL_OPTIONS } from './poll.ts'

const EXCHANGE = `'${process.execPath}' '${join(CHECKOUT, 'testbed/load/exchange-main.ts')}'`
const HOSTS = [1, 2, 3]
const ENTRY_OPTIONS = [
  'publish-ports: [80, 8000-8099]',
  `floating-addresses: [${FLOATING[4]}, ${FLOATING[6]}]`,
]
/** wg-quick sets `src_valid_mark` for all links. */
const STRICT =
  'sysctl -w net.ipv4.conf.all.src_valid_mark=1; for link in /proc/sys/net/ipv4/conf/*; do echo 1 >$link/rp_filter; done'

let lan: Lan

beforeEach(async (ctx) => {
  for (const feature of ['root', 'ebpf', 'systemd', 'loop'] as const)
    await requireFeature(ctx, feature)
  if (lan !== undefined) return
  lan = await Lan.start(3)
  await addOutsideClient(lan)
  await Promise.all([
    lan.host(2).sh(`${USE_UFW}; ufw allow 62501; ufw allow 64000/udp`),
    lan
      .host(3)
      .sh(`firewall-offline-cmd -q --add-port=62501/tcp --add-port=62501/udp --add-port=64000/udp
      ${USE_FIREWALLD}; systemctl restart docker`),
  ])
  await lan.createCluster()
  await lan.host(1).sh('navstar networks add dual --subnet 10.7.0.0/16/24,fd07::/64/80')
  await Promise.all(
    HOSTS.map((number) =>
      configure(lan.host(number), [
        ...ENTRY_OPTIONS,
        `dataplane: ${number === 2 ? 'nftables' : 'ebpf'}`,
      ]),
    ),
  )
})
afterAll(() => lan?.close())

const read = async (number: number, script: string) => (await lan.host(number).try(script)).output
const onAll = (script: string) => Promise.all(lan.hosts.map((host) => host.sh(script)))

async function exchange(urls: readonly string[], bytes = 100): Promise<Record<string, string>> {
  const quoted = urls.map((url) => `'${url}'`).join(' ')
  return JSON.parse(await lan.router.sh(`${FROM_OUTSIDE} ${EXCHANGE} ${bytes} ${quoted}`))
}

const ask = async (url: string) => (await exchange([url]))[url]

/** Maps each URL to the address of the outside client. */
const asOutsideClient = (urls: readonly string[]) =>
  Object.fromEntries(urls.map((url) => [url, OUTSIDE_CLIENT[url.includes('[') ? 6 : 4]]))

/** Each kind of backend runs on hosts 2 and 3, and is published on the port `80HK`. */
const KINDS = [
  { name: 'overlay', flags: '--network dual' },
  { name: 'mapped', flags: '-p 9001:9001 -p 9001:9001/udp' },
  { name: 'host', flags: '--network host' },
  { name: 'multihomed', flags: '--network name=plain,gw-priority=1 --network navstar' },
]
const BACKENDS = [2, 3].flatMap((host) =>
  KINDS.map((kind, at) => ({ ...kind, host, port: 9000 + at, published: 8000 + 10 * host + at })),
)
const URLS = HOSTS.flatMap((entry) =>
  BACKENDS.flatMap(({ name, published }) => [
    `http://10.99.0.${entry}:${published}`,
    ...(name === 'multihomed' ? [] : [`udp://10.99.0.${entry}:${published}`]),
    ...(name === 'overlay' ? ['http', 'udp'] : []).map(
      (scheme) => `${scheme}://[fd00:99::${entry}]:${published}`,
    ),
  ]),
)

describe('a published port', () => {
  test('shows every kind of backend the client’s address, through every entry host', async () => {
    await Promise.all(
      [2, 3].map((number) =>
        lan
          .host(number)
          .sh(
            `docker network create plain; timeout 60 sh -c 'until docker network inspect dual; do sleep 0.3; done'`,
          ),
      ),
    )
    await onAll(STRICT)
    await lan.host(3).sh('sysctl -w net.ipv4.conf.all.src_valid_mark=0')
    await Promise.all(
      BACKENDS.map(({ name, flags, host, port, published }) =>
        startEcho(
          lan.host(host),
          name,
          port,
          `${flags} -l VIP_0=/${name}${host}:${port} -l VIP_0_PUBLISH=${published}`,
        ),
      ),
    )
    await expect.poll(() => exchange(URLS), POLL_OPTIONS).toEqual(asOutsideClient(URLS))
    expect(await exchange(URLS, 10 * 2 ** 20)).toEqual(asOutsideClient(URLS))
    await expect
      .poll(() => lan.host(1).try('navstar status --cluster'), POLL_OPTIONS)
      .toMatchObject({ exitCode: 0 })
  })

  test('masquerades UDP to a container with two networks, and shows that', async () => {
    expect(await lan.host(1).sh('ip -4 address show vtep1024')).toContain(
      `inet ${await ask('udp://10.99.0.1:8033')}/`,
    )
    const shown = await read(2, 'navstar services show multihomed3:9003/udp')
    expect(shown).toMatch(/host1: .*10\.99\.0\.1:8033/)
    expect(shown).toMatch(/host1: \S+ is masqueraded: its container has two networks/)
  })

  test('keeps one client port apart that arrives through two entry hosts', async () => {
    const send = (entry: number) =>
      `(printf 'GET / HTTP/1.0\\r\\n'; sleep 1; printf '\\r\\n'; sleep 1) | busybox nc -p 40000 10.99.0.${entry} 8030`
    const output = await lan.router.sh(`${FROM_OUTSIDE} sh -c "${send(1)} & ${send(2)}; wait"`)
    expect(output.match(/^198\.18\.0\.2$/gm)).toHaveLength(2)
  })

  test('serves hosts and containers of the cluster, also the backend’s own', async () => {
    const urls = [1, 3, 50].map((host) => `10.99.0.${host}:80{2,3}{0,1,2}`).map((url) => `'${url}'`)
    const script = `curl -sm5 -w '\\n%{url} %{http_code}\\n' ${urls.join(' ')}`
    for (const [number, prefix] of [
      [1, ''],
      [2, ''],
      [3, ''],
      [3, 'docker exec overlay'],
    ] as const) {
      const output = await read(number, `${prefix} ${script}`)
      expect(output.match(/ 200$/gm), `host ${number} ${prefix}: ${output}`).toHaveLength(18)
    }
  })

  test('serves the containers of a Compose project, whose network is isolated', async () => {
    await lan.host(1).sh(`mkdir /root/apart; cd /root/apart
      echo 'services: {app: {image: nginx}}' >compose.yaml; navstar compose init --yes`)
    const urls = [1, 3, 50].map((host) => `'10.99.0.${host}:80{2,3}{0,1,2}'`).join(' ')
    for (const number of [1, 3]) {
      const curl = `curl -sm5 -w '\\n%{url} %{http_code}\\n' ${urls}`
      const output = await read(number, `docker run --rm --network apart.default nginx ${curl}`)
      expect(output.match(/ 200$/gm), `host ${number}: ${output}`).toHaveLength(18)
    }
  })

  test('stays with its owner, and opens nothing that the operator has not listed', async () => {
    const labels = (name: string, port: number) =>
      `--network navstar -l VIP_0=/${name} -l VIP_0_PUBLISH=${port}`
    await lan.host(1).sh(`docker run -d --name own -p 8001:80 nginx
      docker run -d --name a-rival ${labels('a-rival', 8030)} nginx
      docker run -d --name late ${labels('late', 8001)} nginx
      docker run -d --name unlisted ${labels('unlisted', 7000)} nginx`)
    const show = (name: string) =>
      expect.poll(() => read(3, `navstar services show ${name}`), POLL_OPTIONS)
    await show('a-rival').toMatch(/host2: not published: PORT_TAKEN: \S+ belongs to overlay3/)
    await show('late').toMatch(
      /host1: not everywhere: PORT_TAKEN: \S+ belongs to the container own/,
    )
    await show('unlisted').toContain(
      'host1: not published: its option publish-ports does not list 7000',
    )
    expect(await read(1, 'navstar status --json')).toContain('PORT_TAKEN')
    expect(await ask('http://10.99.0.1:8030')).toBe(OUTSIDE_CLIENT[4])
    const owner = await lan.host(1).sh('docker exec own hostname')
    expect(await lan.router.sh('curl -sm2 10.99.0.1:8001')).toBe(owner)
    expect(await read(3, 'navstar connect 10.99.0.1:7000')).toContain('does not list 7000')
    expect(await lan.host(3).sh('navstar connect 10.99.0.1:8020')).toContain(
      'host1 publishes overlay2',
    )
    const scan = (address: string) =>
      lan.router.sh(`for port in 22 53 80 7000 8001 8020 8099 9000 9002 62080 62501; do
        ${FROM_OUTSIDE} busybox nc -w 1 ${address} $port </dev/null >/dev/null 2>&1 && echo $port & done | sort -n | xargs`)
    expect(await Promise.all(['10.99.0.2', '10.99.0.3', FLOATING[4]].map(scan))).toEqual([
      '8001 8020 62501',
      '8001 8020 62501',
      '8001 8020',
    ])
    await lan.host(1).sh('docker rm -f own a-rival late unlisted')
  })

  test('lets a connect wait while the only replica moves', async () => {
    const flags = '--network dual -l VIP_0=/moving:9000 -l VIP_0_PUBLISH=80'
    await startEcho(lan.host(2), 'moving', 9000, flags)
    await expect.poll(() => ask('http://10.99.0.1'), POLL_OPTIONS).toBe(OUTSIDE_CLIENT[4])
    await lan.host(2).sh('docker rm -f moving')
    const waiting = lan.router.sh(`${FROM_OUTSIDE} curl -sSm30 10.99.0.1`)
    await startEcho(lan.host(3), 'moving', 9000, flags)
    expect(await waiting).toBe(OUTSIDE_CLIENT[4])
  })

  test('works on an address that another program adds', async () => {
    await lan.host(2).sh('ip address add 10.99.0.60/32 dev eth0')
    await expect.poll(() => ask('http://10.99.0.60'), POLL_OPTIONS).toBe(OUTSIDE_CLIENT[4])
    await lan.host(2).sh('ip address delete 10.99.0.60/32 dev eth0')
  })

  test('keeps working while all daemons are stopped, and while they start', async () => {
    const urls = [...URLS, `http://${FLOATING[4]}`, `http://[${FLOATING[6]}]`]
    const holders = await listHolders()
    await onAll('systemctl stop navstar')
    expect(await exchange(urls, 100_000)).toEqual(asOutsideClient(urls))
    let isStarted = false
    const starting = onAll(
      'systemctl start navstar; until navstar check dataplane; do sleep 0.2; done',
    ).finally(() => {
      isStarted = true
    })
    while (!isStarted) expect(await exchange(urls)).toEqual(asOutsideClient(urls))
    await starting
    expect(await listHolders()).toEqual(holders)
  })

  test('admits only the listed clients, and reports a missing link', async () => {
    await configure(lan.host(1), ['publish-clients: [10.99.0.254]', 'publish-links: [eth0, eth9]'])
    await expect.poll(() => ask('http://10.99.0.1'), POLL_OPTIONS).toBe('ABORT_ERR')
    expect(await lan.router.sh('curl -sSm5 10.99.0.1')).toBe('10.99.0.254')
    await expect.poll(() => read(1, 'navstar status'), POLL_OPTIONS).toContain('no link eth9')
    await configure(lan.host(1), ['publish-clients: [0.0.0.0/0, "::/0"]', 'publish-links: [eth0]'])
  })
})

/** Lists for each floating address the running hosts whose kernel answers for it. */
async function listHolders(hosts = HOSTS): Promise<number[][]> {
  const routes = await Promise.all(
    hosts.map((number) => read(number, 'ip route show table all proto 121')),
  )
  return Object.values(FLOATING).map((address) =>
    hosts.filter((_, at) => routes[at]?.includes(`local ${address} `)),
  )
}

const FLOATING_URLS = [`http://${FLOATING[4]}:8030`, `http://[${FLOATING[6]}]:8030`]

/** Waits until each address has one holder and works, and returns the holder of the first. */
async function expectOneHolder(among = HOSTS): Promise<number> {
  const count = async () => (await listHolders(among)).map(({ length }) => length)
  await expect.poll(count, POLL_OPTIONS).toEqual([1, 1])
  await expect
    .poll(() => exchange(FLOATING_URLS), POLL_OPTIONS)
    .toEqual(asOutsideClient(FLOATING_URLS))
  return (await listHolders(among))[0]?.[0] ?? 0
}

describe('a floating address', () => {
  test('moves when its holder is drained', async () => {
    const holder = await expectOneHolder()
    await expect
      .poll(() => read(1, 'navstar nodes ingress'), POLL_OPTIONS)
      .toMatch(new RegExp(`${FLOATING[4]} +host${holder} `))
    await lan.host(holder).sh(`navstar nodes drain host${holder} --yes`)
    await expect.poll(() => listHolders([holder]), POLL_OPTIONS).toEqual([[], []])
    await lan.host(holder).sh(`navstar nodes undrain host${holder}`)
    expect(await expectOneHolder()).not.toBe(holder)
  })

  test('moves when its holder is cut off, and has one holder after the partition', async () => {
    const holder = await expectOneHolder()
    const others = HOSTS.filter((number) => number !== holder)
    await lan.router.sh(`ip link set port0-${holder} nomaster`)
    await expect.poll(async () => (await listHolders(others))[0], POLL_OPTIONS).toHaveLength(1)
    await lan.router.sh(`ip link set port0-${holder} master br0`)
    await expectOneHolder()
  })

  test('is left to a machine that uses it, which is reported', async () => {
    await lan.router.sh(`ip address add ${FLOATING[4]}/32 dev br0`)
    await expect.poll(async () => (await listHolders())[0], POLL_OPTIONS).toEqual([])
    const status = expect.poll(() => read(1, 'navstar status'), POLL_OPTIONS)
    await status.toMatch(
      /the machine 02:00:00:00:00:fe uses 10\.99\.0\.50.*no host holds the floating address/s,
    )
    expect((await listHolders())[0]).toEqual([])
    await lan.router.sh(`ip address delete ${FLOATING[4]}/32 dev br0`)
    await expectOneHolder()
  })
})

const BETWEEN_HOSTS = 'src net 10.99.0.0/30 and dst net 10.99.0.0/30'
const vips = BACKENDS.map(({ name, host, port }) => `${name}${host}.navstar.internal:${port}`)
/** Processes and both kinds of containers, with both dataplanes. */
const CLIENTS = [
  [1, ''],
  [2, ''],
  [2, 'docker exec mapped'],
  [2, 'docker exec overlay'],
  [3, 'docker exec mapped'],
  [3, 'docker exec overlay'],
] as const
const published = [1, 2].flatMap((entry) => [8022, 8031].map((port) => `10.99.0.${entry}:${port}`))
const curl = (targets: readonly string[]) =>
  `curl -sSfm4 --fail-early ${targets.map((each) => `${each}/swordfish`).join(' ')} >/dev/null`
const askFrom = (hosts: readonly number[]) =>
  Promise.all(
    CLIENTS.filter(([number]) => hosts.includes(number)).map(([number, prefix]) =>
      lan.host(number).sh(`${prefix} ${curl(vips)}`),
    ),
  )
const askAll = () => askFrom(HOSTS)

/** Sends data over one connection to the other host's container until the file `loading` is deleted. */
async function holdConnection(from: 2 | 3): Promise<void> {
  const replies = await lan.host(from).sh(`cd /run; touch loading
    { while [ -e loading ]; do echo; sleep 0.2; done; echo last; } |
      curl -sSfN -T - -o replies overlay${from === 2 ? 3 : 2}.navstar.internal:9000
    tail -1 replies; rm replies`)
  expect(replies).toBe('last')
}

/** Fails if a request from or through one of these hosts fails during `change`, or an open connection breaks. */
async function underLoad(hosts: readonly number[], change: () => Promise<void>): Promise<void> {
  const urls = URLS.filter((url) => hosts.some((number) => url.match(`[.:]${number}]?:`)))
  let isDone = false
  const repeat = async (work: () => Promise<unknown>) => {
    while (!isDone) await work()
    await work()
  }
  const changeOnceConnected = async () => {
    try {
      for (const number of [2, 3])
        await expect.poll(() => lan.host(number).sh('cat /run/replies'), POLL_OPTIONS).not.toBe('')
      await change()
    } finally {
      isDone = true
      await onAll('rm -f /run/loading')
    }
  }
  await Promise.all([
    holdConnection(2),
    holdConnection(3),
    repeat(() => askFrom(hosts)),
    repeat(async () => expect(await exchange(urls)).toEqual(asOutsideClient(urls))),
    changeOnceConnected(),
  ])
}

describe('encryption', () => {
  test('is turned on under load without a failed request, once every host has WireGuard', async () => {
    // ufw's rule for the backend's port does not cover the WireGuard device.
    await Promise.all([
      lan
        .host(2)
        .sh(
          'ufw allow 64001/udp; for link in eth0 vtep1024; do ufw allow in on $link to any port 9002; done',
        ),
      lan.host(3).sh(`ports='--add-port=64001/udp --add-port=9002/tcp'
        firewall-cmd $ports; firewall-cmd --permanent $ports`),
    ])
    expect(await capture(lan, BETWEEN_HOSTS, askAll)).toContain('swordfish')
    expect(await read(1, 'navstar init --encrypt')).toContain('apt install wireguard-go')
    await installWireguardGo(lan, [lan.host(1), lan.host(2)])

    await underLoad(HOSTS, async () => {
      const init = lan.host(1).sh('navstar init --encrypt')
      await expect
        .poll(() => read(2, 'navstar status --cluster'), POLL_OPTIONS)
        .toMatch(/Failed to set up WireGuard on host.*3/)
      expect(await read(2, 'navstar status')).toContain('not encrypted yet: waiting for 10.99.0.3')
      await installWireguardGo(lan, [lan.host(3)])
      expect(await init).toContain('Traffic between the hosts is encrypted')
    })
    for (const status of await onAll('navstar status'))
      expect(status).toContain('encrypted by wireguard-go')
  })

  test('hides every payload from the switch, and carries large transfers of older containers', async () => {
    // A host that uses a published port is a client like any other, until it reaches the entry host.
    const seen = await capture(lan, `${BETWEEN_HOSTS} and not portrange 8000-8099`, async () => {
      await askAll()
      for (const number of HOSTS) await lan.host(number).sh(curl(published))
      await lan.host(3).sh(`docker exec overlay ${curl(published)}`)
      await lan.router.sh(`${FROM_OUTSIDE} ${curl(published)}`)
    })
    expect(seen).toContain('.64001 > ')
    expect(seen).not.toMatch(/swordfish|\.64000: /)
    const mtus = 'docker exec overlay cat /sys/class/net/eth0/mtu; cat /sys/class/net/vtep1024/mtu'
    expect(await lan.host(2).sh(mtus)).toBe('1450\n1390')
    const urls = vips.map((vip) => `http://${vip}`).join(' ')
    for (const prefix of ['', 'docker exec overlay', 'docker exec mapped'])
      expect(await lan.host(2).sh(`${prefix} ${EXCHANGE} 1000000 ${urls}`)).not.toMatch(/:"[A-Z]/)
    expect(await exchange(URLS, 100_000)).toEqual(asOutsideClient(URLS))
    await expectOneHolder()
  })

  test('serves a socket and a port mapping that are bound to the node’s address', async () => {
    for (const number of [2, 3])
      await lan
        .host(number)
        .sh(`run='docker run -d --stop-timeout 0'; serve='busybox httpd -f -h /etc -p'
        $run --network host -l VIP_0=/socket${number}:9010 $serve 10.99.0.${number}:9010
        $run -p 10.99.0.${number}:9011:80 -l VIP_0=/bound${number}:80 $serve 80
        pkill -STOP -f '^[^ ]*docker-proxy .*-host-port 9011'`)
    for (const [number, prefix] of CLIENTS) {
      const other = number === 2 ? 3 : 2
      const urls = `socket${other}.navstar.internal:9010/hosts bound${other}.navstar.internal/hosts`
      const request = () => lan.host(number).sh(`${prefix} curl -sSfm4 --fail-early ${urls}`)
      await expect.poll(request, POLL_OPTIONS).toContain('localhost')
    }
  })

  test('uses VXLAN only for outside clients', async () => {
    await lan
      .host(2)
      .sh(`nft 'add table inet test; add chain inet test out { type filter hook postrouting priority 0; }
      add rule inet test out oifname vtep1024 tcp flags syn counter'`)
    await askAll()
    expect(await read(2, 'nft list table inet test')).toContain('packets 0 ')
    await ask('http://10.99.0.2:8030')
    expect(await read(2, 'nft list table inet test; nft delete table inet test')).toMatch(
      /packets [1-9]/,
    )
  })

  test('outlives the daemon, and sends no plain text when wireguard-go is gone', async () => {
    await lan.host(2).sh('systemctl stop navstar')
    await askAll()
    await lan.host(2).sh('systemctl kill --signal=KILL navstar-wireguard')
    const remote = vips.filter((vip) => vip.includes('3.'))
    const seen = await capture(lan, BETWEEN_HOSTS, async () => {
      const attempts = ['', 'docker exec overlay', 'docker exec mapped'].flatMap((prefix) =>
        remote.map((vip) => `${prefix} curl -sm1 ${vip}/swordfish &`),
      )
      expect(await read(2, `${attempts.join(' ')} wait`)).toBe('')
    })
    // The other daemons probe the ports of a silent host, with handshakes that carry no data.
    expect(seen).not.toMatch(/swordfish|\.64000: |IP6? (?!10\.99\.0\.[13]\.)\S+ > \S+\.900\d: /)
    await lan.host(2).sh('systemctl start navstar')
    await expect.poll(askAll, POLL_OPTIONS).toBeDefined()
  })
})

test('an upgrade on either dataplane fails no request and breaks no connection', async () => {
  const deb = await makeDeb(lan.folder, '2.0')
  await underLoad(HOSTS, async () => {
    // The scheduler may share CPU time by session, and all clients are in the test's session.
    for (const number of [2, 3]) await lan.host(number).sh(`setsid --wait dpkg --install '${deb}'`)
  })
  expect(await onAll(RUNNING_VERSIONS)).toEqual(['1.0', '2.0', '2.0'])
})

test('a removed host that keeps running reaches no container, and no request between the others fails', async () => {
  const address = await lan
    .host(2)
    .sh(`docker inspect --format '{{.NetworkSettings.Networks.dual.IPAddress}}' overlay`)
  const request = `curl -sSfm2 ${address}:9000`
  await lan.host(1).sh(request)
  await underLoad([2, 3], async () => {
    const output = await lan.host(2).sh('navstar nodes remove host1 --yes')
    expect(output).toMatch(/store is now at node:\/\/10\.99\.0\.2.*Removed 1 node/s)
    await expect.poll(() => read(1, 'navstar status'), POLL_OPTIONS).toContain('it was removed')
  })
  await expect(lan.host(1).sh(request)).rejects.toThrow(/curl: \((7|28)\)/)
  await lan.host(3).sh(request)
})

test('encryption exposes nothing when the rules are lost while the daemons are stopped', async () => {
  const addresses = await lan.host(2).sh(`for name in overlay mapped host; do for number in 2 3; do
    getent ahostsv4 $name$number.navstar.internal | awk 'NR == 1 { printf "%s ", $1 }'; done; done`)
  const send = `for to in ${addresses}; do for port in 9000 9001 9002; do
    echo swordfish >/dev/udp/$to/$port; curl -sm1 $to:$port/swordfish & done; done; wait`
  await onAll('systemctl stop navstar; nft flush ruleset')
  const enter = (name: string) => `nsenter -n -t $(docker inspect -f {{.State.Pid}} ${name})`
  const script = ['', enter('overlay'), enter('mapped')].map(
    (prefix) => `${prefix} bash -c '${send}'`,
  )
  const seen = await capture(lan, 'not port 62501', () =>
    Promise.all([2, 3].map((number) => lan.host(number).sh(script.join('; ')))),
  )
  expect(seen).toContain('.64001 > ')
  expect(seen).not.toMatch(/swordfish|\.900\d: /)
  for (const address of addresses.trim().split(' '))
    expect(seen).not.toContain(`who-has ${address} `)
})

test('a reset removes the floating addresses, the published ports and encryption', async () => {
  await onAll('systemctl stop navstar; navstar host reset --yes')
  const leftovers = 'ip rule; ip -6 rule; ip route show table all; ip address; nft list tables'
  for (const output of await onAll(leftovers))
    expect(output).not.toMatch(/proto 121|fwmark|ingress|::50\b|navstar-wg|encryption/)
})
