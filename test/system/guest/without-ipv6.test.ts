/** Runs two daemons on a kernel without IPv6. The testbed's hosts are dual-stack, so a script builds these. */
import { expect, test } from 'vitest'
import { CNI_PLUGIN_PATH } from '../../../src/base/paths.ts'
import { navstarCommand, quoteCommand } from '../../../testbed/host/host-process.ts'
import { requireFeature } from '../../feature.ts'
import { compile, formatFailure, runScript } from './run.ts'

const TIMEOUT_MS = 300_000
const NAVSTAR = quoteCommand(navstarCommand())

const CONFIG = {
  ...{ dataplane: 'ipvs', mesos: 'none', 'docker-host': 'none', 'cluster-id': 'blue' },
  ...{ 'gossip-seed': '10.99.0.1', 'gossip-key-file': '/run/keys.json' },
  ...{ 'overlay-store': '/run/store.db', 'services-file': '/run/services.yaml' },
  networks: [
    { name: 'dual', subnets: ['10.200.0.0/16/24', 'fd20::/64/80'] },
    { name: 'six', subnets: ['fd21::/64/80'] },
  ],
}

const SCRIPT = `
  set -e; umask 077
  modprobe ipv6 disable=1
  retry() { until "$@"; do sleep 0.5; done; }
  attach() {
    printf '{"cniVersion":"1.0.0","name":"%s","type":"navstar-cni","socket":"/run/cni%s.sock"}' $2 $1 |
      CNI_COMMAND=ADD CNI_CONTAINERID=c CNI_NETNS=/run/netns/c$1 CNI_IFNAME=eth0 CNI_PATH=/ \\
      ip netns exec h$1 ${CNI_PLUGIN_PATH}
  }
  echo '${JSON.stringify(CONFIG)}' >/run/config.yaml
  ${NAVSTAR} cluster keys add --file /run/keys.json
  for name in h1 h2 c1 c2; do ip netns add $name; ip -n $name link set lo up; done
  ip link add eth0 netns h1 type veth peer name eth0 netns h2
  for n in 1 2; do
    ip -n h$n address add 10.99.0.$n/24 dev eth0; ip -n h$n link set eth0 up
    # This kernel lacks the nftables rules without which navstar does not enable forwarding.
    ip netns exec h$n sysctl -qw net.ipv4.ip_forward=1
    ip netns exec h$n ${NAVSTAR} agent --config /run/config.yaml --ip 10.99.0.$n \\
      --state-directory /run/state$n --cni-socket /run/cni$n.sock &
  done
  for n in 1 2; do retry attach $n dual; done
  attach 1 six || true
  echo 'hello from c2' >/run/index.html
  ip netns exec c2 busybox httpd -p 0.0.0.0:80 -h /run
  address=$(ip -n c2 -br address show eth0 | grep -o '10[.0-9]*/' | tr -d /)
  echo "services: [{name: web, port: 80, backends: ['$address:80', '[fd99::1]:80']}]" >/run/services.yaml
  rm -f /etc/resolv.conf; echo nameserver 198.51.100.1 >/etc/resolv.conf
  retry ip netns exec c1 curl -qsf --noproxy '*' --max-time 3 web.services.l4lb.thisdcos.directory
  ip netns exec h1 ipvsadm -Sn`

test('without IPv6, a dual-stack network and service work over IPv4', {
  timeout: TIMEOUT_MS,
}, async (ctx) => {
  await requireFeature(ctx, 'uml')
  const cache = await compile('src/cli/main.ts agent --help')
  const script = `export NODE_COMPILE_CACHE='${cache}'; ${SCRIPT}`
  const result = await runScript('uml', script, { timeoutMs: TIMEOUT_MS - 10_000 })
  expect(result.end, formatFailure(result)).toEqual({ kind: 'exited', code: 0 })
  expect(result.stdout).toContain('hello from c2')
  expect(result.stdout).toContain('this kernel has no IPv6')
  expect(result.stdout.match(/^-A .*/gm)).toHaveLength(1)
  expect(result.stderr).not.toContain('TUNNEL_SYNC_FAILED')
})
