/**
 * Every problem that a node can have, the most harmful first. An error code says why one operation
 * failed; a problem code says what does not work for as long as that lasts. Components report these
 * codes to the health registry, and `dev/write-docs.ts` lists them in `docs/reference/problems.md`.
 */
import type { RootCause } from '../model/cluster-view.ts'

const DEFINITIONS = {
  MIGRATION_BLOCKED: {
    part: 'migration',
    summary: 'dcos-net keeps navstar from serving',
    hint: 'Run `navstar migrate status`.',
    severity: 'critical',
    blocks: 'dataplane',
  },
  NOT_JOINED: {
    part: 'gossip',
    summary: 'The daemon has not joined the cluster',
    hint: 'Run `navstar doctor`.',
    severity: 'critical',
  },
  KEY_OUTDATED: {
    part: 'gossip',
    summary: 'The node cannot obtain the cluster key of its peers',
    hint: 'Join again on the host that is cut off, with the command that `navstar cluster tokens create` prints on a member.',
    severity: 'critical',
  },
  PARTITIONED: {
    part: 'gossip',
    summary: 'No peer answers the daemon',
    hint: 'Check the network and the firewall of the host.',
    severity: 'critical',
    gossip: 'none',
  },
  DATAPLANE_SYNC_FAILED: {
    part: 'dataplane',
    summary: 'Failed to program the dataplane',
    hint: '`navstar host plan` lists the pending changes. The daemon retries.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
    dropsTraffic: true,
  },
  FIREWALL_SYNC_FAILED: {
    part: 'firewall',
    summary: 'Failed to update host firewall',
    hint: 'The firewall may drop the traffic of containers and VIPs. Run `navstar doctor`.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
    dropsTraffic: true,
  },
  FIREWALLD_STRICT: {
    part: 'firewall',
    summary: 'firewalld rejects connections to VIPs',
    hint: 'Run `sed -i s/^StrictForwardPorts=.*/StrictForwardPorts=no/ /etc/firewalld/firewalld.conf; firewall-cmd --reload`.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
    dropsTraffic: true,
  },
  FIREWALLD_SYNC_FAILED: {
    part: 'firewall',
    summary: 'Failed to update the policies in the host firewall',
    hint: 'firewalld may drop the traffic of containers and VIPs. Run `firewall-cmd --check-config`.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
    dropsTraffic: true,
  },
  CLIENT_FILTER_SYNC_FAILED: {
    part: 'firewall',
    summary: 'Failed to close VIPs and containers to other machines',
    hint: 'Check whether another program owns the table: `nft list table inet navstar-clients`.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
  },
  NFT_UNAVAILABLE: {
    part: 'firewall',
    summary: 'Rules cannot be loaded or repaired',
    hint: 'Install nft 1.0.2 or later: `apt install nftables` or `dnf install nftables`.',
    isLogged: true,
    kind: 'kernel',
  },
  MARK_SYNC_FAILED: {
    part: 'firewall',
    summary: 'Failed to mark connections for the host firewall',
    hint: 'Check `nft list tables` for a table of that name that another program owns, and run `navstar doctor`.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
  },
  INGRESS_SYNC_FAILED: {
    part: 'ingress',
    summary: 'Failed to program the rules for published ports',
    hint: 'Check whether another program owns the table: `nft list table inet navstar-ingress`.',
    severity: 'critical',
    blocks: 'dataplane',
    kind: 'kernel',
  },
  FLOATING_SYNC_FAILED: {
    part: 'ingress',
    summary: 'Failed to watch or move a floating address',
    hint: 'The daemon needs CAP_NET_RAW and packet sockets. Run `systemctl cat navstar`.',
    severity: 'critical',
    kind: 'kernel',
  },
  TUNNEL_SYNC_FAILED: {
    part: 'overlay',
    summary: 'Failed to program VXLAN tunnels',
    hint: '`navstar host plan` lists the pending changes. The daemon retries.',
    severity: 'critical',
    blocks: 'overlay',
    kind: 'kernel',
    dropsTraffic: true,
  },
  POLICY_SYNC_FAILED: {
    part: 'overlay',
    summary: 'Failed to program overlay policy',
    hint: 'Check `nft list tables` for a table of that name that another program owns, and run `navstar doctor`.',
    severity: 'critical',
    blocks: 'overlay',
    kind: 'kernel',
    dropsTraffic: true,
  },
  ENCRYPTION_SYNC_FAILED: {
    part: 'overlay',
    summary: 'Failed to set up WireGuard',
    hint: 'An encrypted node drops the traffic that it cannot encrypt. Run `navstar doctor`.',
    severity: 'critical',
    blocks: 'overlay',
    kind: 'kernel',
    dropsTraffic: true,
  },
  DNS_SYNC_FAILED: {
    part: 'dns',
    summary: 'Failed to sync navstar-dns',
    hint: 'See `systemctl status navstar-dns`.',
    severity: 'critical',
    blocks: 'zones',
    kind: 'dns',
  },
  DNS_ADDRESS_SYNC_FAILED: {
    part: 'dns',
    summary: 'Failed to sync the DNS addresses',
    hint: 'Check `nft list tables` for a table of that name that another program owns, and run `navstar doctor`.',
    severity: 'critical',
    blocks: 'zones',
    kind: 'dns',
  },
  DNS_NOT_LISTENING: {
    part: 'dns',
    summary: 'DNS queries fail',
    hint: 'Run `navstar doctor`, and check dns-listen.',
    severity: 'critical',
    kind: 'dns',
    isLogged: true,
  },
  LABELS_UNUSABLE: {
    part: 'vips',
    summary: 'Tasks have unusable VIP labels',
    hint: 'Correct the label and restart the task.',
  },
  ENCRYPTION_PENDING: {
    part: 'overlay',
    summary: 'Traffic is not encrypted yet',
    hint: 'Every node needs a running daemon, WireGuard and an open UDP port 64001. Run `navstar doctor` on the named hosts.',
    hiddenBy: ['ENCRYPTION_SYNC_FAILED'],
  },
  TUNNEL_BLOCKED: {
    part: 'tunnel',
    summary: 'Tunnels to other nodes are broken',
    hint: 'Let UDP port 64000 pass between the nodes, or 64001 if the cluster is encrypted. `navstar doctor` checks the firewall of its host.',
    hiddenBy: ['TUNNEL_SYNC_FAILED'],
    dropsTraffic: true,
  },
  MTU_BLACK_HOLE: {
    part: 'mtu',
    summary: 'An MTU black hole drops large packets',
    hint: 'Raise the MTU of the switches and routers between these hosts, or lower that of the hosts.',
  },
  UDP_PORT_CLOSED: {
    part: 'udp',
    summary: 'UDP backends refuse their clients',
    hint: 'Make the program listen on the port of its label, and not only on loopback.',
  },
  BACKENDS_UNREACHABLE: {
    part: 'backends',
    summary: 'Most backends fail for the clients',
    hint: 'Check routes and firewalls on the way to the backends.',
    kind: 'clients',
  },
  CLIENTS_FAILING: {
    part: 'clients',
    summary: 'Connections to VIPs fail',
    hint: 'Run `navstar status --cluster` for the likely cause.',
    gossip: 'none',
  },
  DATAPLANE_DEGRADED: {
    part: 'dataplane',
    summary: 'The dataplane does not serve all clients',
    hint: 'Run `navstar doctor`.',
    kind: 'kernel',
  },
  NAMESPACE_SYNC_FAILED: {
    part: 'dataplane',
    summary: 'Failed to program isolated namespace',
    hint: 'That container may not reach VIPs. Restart it if this persists.',
    kind: 'kernel',
  },
  HAIRPIN_SYNC_FAILED: {
    part: 'firewall',
    summary: 'Failed to enable hairpin mode on a bridge port',
    hint: 'A container may not reach its own VIP. Check `bridge -d link`.',
    kind: 'kernel',
  },
  PORT_SECURITY_SYNC_FAILED: {
    part: 'overlay',
    summary: 'Failed to program port security',
    hint: 'Containers can send from each other’s addresses. The kernel needs nf_tables for bridges (CONFIG_NF_TABLES_BRIDGE).',
    kind: 'kernel',
  },
  FAST_PATH_SYNC_FAILED: {
    part: 'overlay',
    summary: 'Failed to program the fast path',
    hint: 'Containers stay connected through the slower kernel path. Run `navstar doctor`, or set overlay-fast-path to off.',
    kind: 'kernel',
  },
  DNS_LISTENER_FAILED: {
    part: 'dns',
    summary: 'A DNS address cannot be bound',
    hint: 'Run `navstar doctor`, and check dns-listen.',
    kind: 'dns',
    hiddenBy: ['DNS_NOT_LISTENING'],
    isLogged: true,
  },
  DNS_UPSTREAMS_DOWN: {
    part: 'dns',
    summary: 'The upstream DNS servers do not answer',
    hint: 'Check these servers. The cluster’s own DNS records still resolve.',
    kind: 'dns',
    isLogged: true,
  },
  RESOLVER_READ_FAILED: {
    part: 'dns',
    summary: 'Failed to read the host’s resolvers',
    hint: 'The last known upstreams stay in use. Check /etc/resolv.conf.',
    kind: 'dns',
  },
  PROJECT_FILES_FAILED: {
    part: 'dns',
    summary: 'Failed to write the resolv.conf files of Compose projects',
    hint: 'The containers of a new project cannot start on this host. Check the state directory.',
    kind: 'dns',
  },
  SHORT_NAME_AMBIGUOUS: {
    part: 'dns',
    summary:
      'A short name is not answered on this host, because it could lead to the wrong project',
    hint: 'Run `navstar compose init` next to the project’s Compose file, or use the full name.',
  },
  VIPS_NOT_SERVED: {
    part: 'vips',
    summary: 'VIPs are not served as their tasks ask',
    hint: 'See `navstar services list`.',
    gossip: 'sampled',
  },
  NAMES_NOT_SERVED: {
    part: 'vips',
    summary: 'DNS names are not served as their tasks ask',
    hint: 'See `navstar services list`.',
    gossip: 'sampled',
  },
  STORE_FAILED: {
    part: 'overlay',
    summary: 'The allocation store has a problem',
    hint: 'See `navstar cluster store show`. If its node is gone for good, run `navstar cluster store move NODE`.',
    hiddenBy: ['NOT_JOINED'],
  },
  ALLOCATION_FAILED: {
    part: 'overlay',
    summary: 'New containers may get no address',
    hint: 'See `navstar networks list`.',
    blocks: 'overlay',
    hiddenBy: ['NOT_JOINED'],
  },
  OVERLAY_DEGRADED: {
    part: 'overlay',
    summary: 'Container networks have a problem',
    hint: 'See `navstar networks list`.',
    blocks: 'overlay',
  },
  CONTAINER_OUTSIDE_PROJECT: {
    part: 'overlay',
    summary: 'A container does not reach the other hosts of its Compose project',
    hint: 'Repeat `navstar compose init`, copy the generated file to this host, and start the service again with it.',
  },
  COMPOSE_OVERRIDE_OUTDATED: {
    part: 'overlay',
    summary: 'An edit of a Compose file has no effect yet',
    hint: 'Repeat `navstar compose init`, copy the generated file to each host, and run `docker compose up -d`.',
  },
  DOCKER_NETWORK_OUTDATED: {
    part: 'overlay',
    summary: 'Docker’s networks do not match the overlay',
    hint: 'See `navstar networks list`.',
    blocks: 'overlay',
  },
  OVERLAY_MODULE_FAILED: {
    part: 'overlay',
    summary: 'Failed to poll overlay module',
    hint: 'The last known subnets stay in use. Check that Mesos runs with the overlay modules of DC/OS.',
    hiddenBy: ['SOURCE_FAILED', 'MASTER_FAILED'],
  },
  LEASE_CLEANUP_FAILED: {
    part: 'overlay',
    summary: 'Failed to release unused subnets',
    hint: 'See `navstar cluster store show`.',
    hiddenBy: ['NOT_JOINED', 'STORE_FAILED'],
    delayMs: 60_000, // The work is not urgent, and a store that is starting must not raise an alarm.
  },
  REPAIRS_RECURRING: {
    part: 'drift',
    summary: 'Another program keeps undoing the work of navstar',
    hint: 'Look for a firewall reload or a configuration run at these times: `journalctl -u navstar -g repaired`.',
    kind: 'kernel',
    isLogged: true,
  },
  STATE_LOST: {
    part: 'state',
    summary: 'State files are lost, and deletions wait for a task source or a peer',
    hint: 'Start the source or the other daemons; running daemons find this host within a minute. If their tasks and hosts are gone for good, run `navstar host prune` on this host.',
  },
  SOURCE_FAILED: {
    summary: 'Tasks cannot be read',
    hint: 'The last known tasks stay in use. Check the source.',
  },
  SOURCE_LOADING: {
    summary: 'Tasks have not been read yet',
    hint: 'Check the source if this persists.',
    gossip: 'none',
  },
  CNI_FILES_OUTDATED: {
    part: 'cni',
    summary: 'Failed to update the CNI configurations of Mesos or Nomad',
    hint: 'Run `navstar setup --yes`, which writes them or shows the cause.',
  },
  AGENT_RESTART_NEEDED: {
    part: 'cni',
    summary: 'Mesos or Nomad must load its CNI configurations',
    hint: 'Until then, new tasks on those networks fail with `Unknown CNI network`, or wait with `missing network`.',
    hiddenBy: ['CNI_FILES_OUTDATED'],
  },
  MASTER_FAILED: {
    summary: 'The leading Mesos master is not followed',
    hint: 'VIPs do not need it. Check the masters.',
    gossip: 'none',
  },
  HOST_READ_FAILED: {
    part: 'host',
    summary: 'Failed to read the host’s network',
    hint: 'The last known state stays in use. Run `navstar doctor`.',
    kind: 'kernel',
  },
  COUNTER_READ_FAILED: {
    part: 'dataplane',
    summary: 'Failed to read connection counters',
    hint: 'Failing backends and clients may go unnoticed. Run `navstar doctor`.',
    kind: 'kernel',
    hiddenBy: ['DATAPLANE_SYNC_FAILED'],
  },
  DATAPLANE_CLEANUP_FAILED: {
    part: 'dataplane',
    summary: 'Failed to remove the previous dataplane',
    hint: 'It may still send connections to outdated backends. If this persists, reboot the host.',
    kind: 'kernel',
  },
  CLOCK_SKEWED: {
    part: 'clock',
    summary: 'The clock is wrong',
    hint: 'Check NTP. VIPs are not affected, but logs and TLS are.',
    kind: 'clock',
  },
  RECORDS_OVER_QUOTA: {
    part: 'gossip',
    summary: 'Gossip records exceed a quota',
    hint: 'Spread the tasks over more nodes.',
  },
  MIGRATION_INCOMPLETE: {
    part: 'migration',
    summary: 'The migration from dcos-net is incomplete',
    hint: 'Run `navstar migrate status`.',
  },
  MIGRATION_PENDING: {
    part: 'migration',
    summary: 'A step of the migration is waiting',
    hint: 'Run `navstar migrate status`.',
    gossip: 'none',
  },
  STATE_UNWRITABLE: {
    part: 'state',
    summary: 'State cannot be written',
    hint: 'Check the disk of the state directory.',
  },
  CONFIG_REFUSED: {
    part: 'config',
    summary: 'The last good configuration is used',
    hint: 'Run `navstar config check`.',
    gossip: 'summary',
  },
  OPTIONS_DIFFER: {
    part: 'config',
    summary: 'An option that must be equal on all nodes differs',
    hint: 'Compare the hosts with `navstar config show`, correct the option, and run `systemctl reload navstar`.',
    gossip: 'sampled',
  },
  CONNTRACK_FULL: {
    part: 'dataplane',
    summary: 'The conntrack table is nearly full',
    hint: 'The kernel drops new connections once it is full. Find their source with `conntrack -L`, or raise `net.netfilter.nf_conntrack_max` with sysctl.',
    kind: 'kernel',
    dropsTraffic: true,
    isLogged: true,
  },
  CONNECTION_CHECK_FAILED: {
    part: 'dataplane',
    summary: 'Failed to find or end the connections to lost peers',
    hint: 'Their programs may keep waiting. The daemon retries. Run `navstar doctor`.',
    kind: 'kernel',
  },
  FLOATING_ADDRESS_CONFLICT: {
    part: 'ingress',
    summary: 'A floating address has two holders',
    hint: 'They do not hear each other’s ARP or NDP. Check that they share a link, and that the switch does not isolate their ports.',
    // A holder that has rebooted is alive for a moment with its old record.
    delayMs: 10_000,
    gossip: 'sampled',
    isLogged: true,
  },
  FLOATING_ADDRESS_UNUSABLE: {
    part: 'ingress',
    summary: 'This host cannot hold a floating address',
    hint: 'Choose an unused address of the LAN for floating-addresses. An address that another program moves belongs in publish-addresses.',
    isLogged: true,
  },
  FLOATING_ADDRESS_VACANT: {
    part: 'ingress',
    summary: 'A floating address has no holder',
    hint: 'Outside clients cannot reach it. `navstar nodes ingress` shows its candidates.',
    hiddenBy: ['PARTITIONED', 'NOT_JOINED'],
    gossip: 'sampled',
    isLogged: true,
  },
  PUBLISH_LINK_MISSING: {
    part: 'ingress',
    summary: 'A link in the option publish-links does not exist',
    hint: 'No port is published on it. `ip -brief link` lists the links.',
    delayMs: 10_000,
  },
  PORT_NOT_OFFERED: {
    part: 'ingress',
    summary: 'A service asks for a published port that no host offers',
    hint: 'Add the port to publish-ports on the hosts that outside clients connect to.',
    delayMs: 10_000,
  },
  PORT_TAKEN: {
    part: 'ingress',
    summary: 'A published port has two users',
    hint: 'Change the label VIP_0_PUBLISH, or stop the other user. `ss -tulnp` lists the programs of the host.',
    isLogged: true,
  },
  API_PORT_TAKEN: {
    part: 'api',
    summary: 'The API port is in use',
    hint: 'Find its owner with `ss -tlnp`, or change admin-listen.',
    delayMs: 0,
  },
  CATALOG_LISTEN_FAILED: {
    part: 'catalog',
    summary: 'Failed to listen for Traefik and Prometheus',
    hint: 'dns-listen must include 198.51.100.1. Look for another user of the port with `ss -tlnp`.',
  },
  CATALOG_ENTRIES_OMITTED: {
    part: 'catalog',
    summary: 'Tasks are not listed for Traefik or Prometheus',
    hint: 'Correct the labels of the task. docs/guides/discovery.md describes them.',
  },
  RANGE_IN_USE: {
    part: 'ranges',
    summary: 'An address range of navstar is used otherwise',
    hint: 'Run `navstar doctor`.',
  },
  GOSSIP_SYNCING: {
    part: 'gossip',
    summary: 'The records of peers are missing',
    hint: 'If this persists, check that TCP is open on the gossip port.',
    gossip: 'none',
    hiddenBy: ['NOT_JOINED', 'PARTITIONED', 'STATE_LOST'],
  },
  SERVICES_LOADING: {
    part: 'vips',
    summary: 'The services are still loading',
    hint: 'If this persists, check gossip and the task sources.',
    gossip: 'none',
    blocks: 'tasks',
  },
  NAMES_LOADING: {
    part: 'dns',
    summary: 'The names are still loading',
    hint: 'If this persists, check gossip and the task sources.',
    gossip: 'none',
    blocks: 'zones',
  },
} as const

export type ProblemCode = keyof typeof DEFINITIONS

export interface ProblemSpec {
  /** The row of `navstar status` and the operand of `navstar check`. Defaults to the subject. */
  readonly part?: string
  /** The cluster's overview continues it with "on host 10.0.0.1", and the log with "will retry". */
  readonly summary: string
  /** The next step on the affected host. A cause with a more specific hint replaces it. */
  readonly hint: string
  /** Set if traffic may fail for the whole node. Any other problem is a warning. */
  readonly severity?: 'critical'
  /**
   * The entry of `/v1/navstar/ready` that becomes false. Problems of tenants or of the whole cluster
   * have none, or an external load balancer would take every node out of service.
   */
  readonly blocks?: 'tasks' | 'dataplane' | 'zones' | 'overlay'
  /** A failure shows once it repeats after this long. Defaults to one second. */
  readonly delayMs?: number
  /** The problems of which this one is a mere consequence. */
  readonly hiddenBy?: readonly ProblemCode[]
  /**
   * Restricts what peers receive. `none`: they see it themselves, or it is part of every start.
   * `summary`: the cause may quote a secret. `sampled`: all nodes find it, so only some report it.
   */
  readonly gossip?: 'none' | 'summary' | 'sampled'
  /** Set for a watched problem that its component does not log itself. */
  readonly isLogged?: true
  /** Set if it explains the failed connections to this node's backends and from its clients. */
  readonly dropsTraffic?: true
  /** The kind of its likely cause in the cluster's overview. Defaults to `node`. */
  readonly kind?: RootCause['kind']
}

export const PROBLEMS: Readonly<Record<ProblemCode, ProblemSpec>> = DEFINITIONS

export const PROBLEM_CODES = Object.keys(DEFINITIONS) as readonly ProblemCode[]

/** Rewrites a hint for a reader on another host. Commands that can ask `node` do so. */
export function toRemoteHint(hint: string, node: string): string {
  const remote = hint.replace(
    /navstar (services list|host plan)/,
    (command) => `${command} --node ${node}`,
  )
  return remote === hint ? `On ${node}: ${hint}` : remote
}
