/** A client beyond the LAN's router, and the settings that make installed hosts its entry hosts. */
import { join } from 'node:path'
import { CHECKOUT } from '../../packaging/tree.ts'
import type { Lan } from './lan.ts'
import type { Machine } from './machine.ts'

export const OUTSIDE_CLIENT = { 4: '198.18.0.2', 6: 'fd00:18::2' } as const
export const FLOATING = { 4: '10.99.0.50', 6: 'fd00:99::50' } as const

/** Runs a command of the router in the client's network namespace. */
export const FROM_OUTSIDE = 'ip netns exec outside'

const ADD_CLIENT = `
  sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
  ip address add fd00:99::fe/64 dev br0 nodad
  ip netns add outside
  ip link add wan up type veth peer name eth0 netns outside
  ip address add 198.18.0.1/24 dev wan
  ip address add fd00:18::1/64 dev wan nodad
  ip -n outside -batch - <<X
link set eth0 up
address add ${OUTSIDE_CLIENT[4]}/24 dev eth0
address add ${OUTSIDE_CLIENT[6]}/64 dev eth0 nodad
route add default via 198.18.0.1
route add default via fd00:18::1
X`

/**
 * Adds the client, and gives host N the address `fd00:99::N`. Like a cloud, the switch then drops
 * packets whose source is not the sender's own address, or one from 10.99.0.48 to 63.
 */
export async function addOutsideClient(lan: Lan): Promise<void> {
  const rules = lan.hosts.map(
    (_, at) => `iifname port0-${at + 1} ip saddr != { 10.99.0.${at + 1}, 10.99.0.48/28 } drop
      iifname port0-${at + 1} ip6 saddr != { ::, fe80::/10, fd00:99::/120 } drop`,
  )
  await lan.router.sh(ADD_CLIENT)
  await lan.router.sh(
    'nft -f -',
    `table bridge switch { chain ports { type filter hook prerouting priority 0; ${rules.join('\n')}\n}; }\n`,
  )
  for (const [at, host] of lan.hosts.entries())
    await host.sh(
      'tee -a /etc/lan.sh | sh -e; sync /etc/lan.sh',
      `ip address add fd00:99::${at + 1}/64 dev eth0 nodad\nip route add default via fd00:99::fe\n`,
    )
}

/** Adds lines to a host's configuration, in place of earlier lines with these keys, and restarts the daemon. */
export async function configure(host: Machine, lines: readonly string[]): Promise<void> {
  const removals = lines.map((line) => `-e '/^${line.split(':')[0]}:/d'`).join(' ')
  const file = '/etc/navstar/config.yaml'
  await host.sh(
    `sed -i ${removals} ${file}; cat >>${file}; sync -f /etc; systemctl restart navstar`,
    `${lines.join('\n')}\n`,
  )
}

/** Starts `echo-main.ts` in a container. `flags` are further arguments of `docker run`. */
export async function startEcho(
  host: Machine,
  name: string,
  port: number,
  flags: string,
): Promise<void> {
  const command = `'${process.execPath}' '${join(CHECKOUT, 'testbed/load/echo-main.ts')}' ${port}`
  await host.sh(`docker run -d --name ${name} -v '${CHECKOUT}:${CHECKOUT}:ro' \\
    --expose ${port}/tcp --expose ${port}/udp ${flags} busybox ${command}`)
}
