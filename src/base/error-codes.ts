/**
 * All error codes, each with a summary and a hint for the operator. Codes are stable and never
 * reused. `dev/write-docs.ts` generates `docs/reference/errors.md` from these tables, each of which
 * is sorted by code.
 */
import { JOIN_ERRORS } from './join-error-codes.ts'

/** The errors of the HTTP API and its clients. */
export const API_ERRORS = {
  ADMIN_BIND_FAILED: {
    summary: 'The admin address cannot be bound',
    hint: 'Another process holds the port; choose another with --admin-listen or --admin-tls-listen.',
  },
  ADMIN_BUSY: {
    summary: 'Too many event streams are open',
    hint: 'Close some pages of the UI, or use another node.',
  },
  ADMIN_HOST_REFUSED: {
    summary: 'The request has an unexpected Host or Origin header',
    hint: 'Use localhost or 127.0.0.1; other names work only at --admin-tls-listen. Origin must match Host.',
  },
  ADMIN_METHOD_REFUSED: {
    summary: 'The resource does not support this method',
    hint: 'The Allow header lists the supported methods.',
  },
  ADMIN_NOT_FOUND: {
    summary: 'There is no such resource',
    hint: 'Check the path; an older daemon may not have it yet.',
  },
  ADMIN_REQUEST_INVALID: {
    summary: 'The request could not be understood',
    hint: 'See the cause for details. A POST needs a JSON body and content type.',
  },
  ADMIN_TOKEN_NEEDED: {
    summary: 'The request needs the token',
    hint: 'Run the command as root, or set NAVSTAR_ADMIN_TOKEN. `sudo navstar ui` prints an address with the token.',
  },
  ADMIN_UNREACHABLE: {
    summary: 'The daemon does not answer',
    hint: 'Is `navstar agent` running on this host? See systemctl status navstar. Its address is set with --admin-listen.',
  },
  DRAIN_REFUSED: {
    summary: 'Services would be left without a working backend',
    hint: 'Start other instances first. With --yes, the drain proceeds and these services refuse connections.',
  },
  FORWARDED_TRAFFIC_NOT_BALANCED: {
    summary:
      'Only local sockets reach VIPs on this node; virtual machines and routed clients do not',
    hint: 'The ebpf dataplane needs nf_tables with NAT for them. Run `modprobe -a nf_tables nft_chain_nat` and restart navstar.',
  },
  NODE_TIMEOUT: {
    summary: 'A node did not respond',
    hint: 'See navstar nodes list, and try again. Nodes query each other over TCP on the gossip port.',
    effect: 'unknown',
  },
} as const

/** The errors of overlay networks, IPAM and CNI. */
export const OVERLAY_ERRORS = {
  ADDRESSES_EXHAUSTED: {
    summary: 'A network has no free address for a container on this node',
    hint: 'The node claims another subnet if one is free; see navstar networks show NETWORK. Otherwise use another node or add a network.',
  },
  ADDRESS_OUTSIDE: {
    summary: 'A container requested an address outside this node’s subnets',
    hint: 'The cause shows where the address belongs. Start the container there, or do not request a specific address.',
  },
  ADDRESS_TAKEN: {
    summary: 'A container requested an address that is in use or was just released',
    hint: 'The cause shows its owner. Request a different address, or none.',
  },
  ALLOCATION_UNCONFIRMED: {
    summary: 'This node cannot confirm which addresses it owns',
    hint: 'New containers wait until the allocation store answers; running ones keep their addresses.',
  },
  ATTACHMENTS_UNREADABLE: {
    summary: 'The database of container addresses cannot be read',
    hint: 'To avoid duplicates, no addresses are assigned. See the cause: free disk space, fix the file’s permissions, or run the version that wrote it.',
  },
  ATTACHMENTS_WRITE_FAILED: {
    summary: 'An address cannot be saved to disk, so it is not assigned',
    hint: 'Check whether the disk of --state-directory is full or read-only.',
  },
  CNI_BIND_FAILED: {
    summary: 'The socket for container runtimes cannot be opened',
    hint: 'See the cause. If another daemon is using the socket, choose a different one with --cni-socket.',
  },
  CNI_CONFIGURATION_INVALID: {
    summary: 'A runtime passed an invalid network configuration',
    hint: 'Correct the file in the CNI configuration directory, or the task’s network settings.',
  },
  CNI_CONTAINER_UNKNOWN: {
    summary: 'A runtime referred to a container that is not attached',
    hint: 'The runtime should attach it (ADD) first.',
  },
  CNI_ENVIRONMENT_INVALID: {
    summary: 'A runtime passed an invalid environment variable',
    hint: 'The cause names the variable, which is set by the runtime.',
  },
  CNI_INSTALL_FAILED: {
    summary: 'The CNI plugin could not be installed or removed',
    hint: 'Run it as root; the cause names the file. It is safe to retry.',
    effect: 'partial',
  },
  CNI_VERSION_UNSUPPORTED: {
    summary: 'A network configuration specifies an unknown CNI version',
    hint: 'Use a cniVersion from 0.1.0 to 1.1.0, or none for Mesos.',
  },
  ENCRYPTION_UNSUPPORTED: {
    summary: 'This host cannot encrypt, because it has no WireGuard',
    hint: 'Run `apt install wireguard-go`, or use a kernel with the module wireguard.',
  },
  FAST_PATH_FAILED: {
    summary: 'The eBPF fast path of the overlay does not work on this node',
    hint: 'Containers stay connected through the slower kernel path. Run `navstar doctor`, or set overlay-fast-path to off.',
  },
  NETWORKS_UNAUTHENTICATED: {
    summary: 'The network definitions in the store were written without the cluster key',
    hint: 'The last known definitions stay in effect, and nodes write them back within seconds. If this persists, compare the key files of the nodes. Run navstar doctor to check access to the store.',
  },
  NETWORKS_UNREADABLE: {
    summary: 'The network definitions cannot be read',
    hint: 'The last known definitions stay in effect and cannot be changed. See the cause for details.',
  },
  NETWORK_CONFIG_MISMATCH: {
    summary: 'A network’s definition differs from this node’s configuration',
    hint: 'The cluster’s definition applies. Change it with navstar networks set, or correct the configuration.',
  },
  NETWORK_EXISTS: {
    summary: 'A network with this name already exists',
    hint: 'See navstar networks show NETWORK; change it with navstar networks set.',
  },
  NETWORK_INVALID: {
    summary: 'The network definition is invalid',
    hint: 'Each problem is listed; see navstar networks --help.',
  },
  NETWORK_IN_USE: {
    summary: 'A network is in use',
    hint: 'Move its containers to another network first; navstar networks show NETWORK lists their nodes. With --yes, the network is removed anyway.',
  },
  NETWORK_LOST: {
    summary: 'Containers on this node use a network that the allocation store has lost',
    hint: 'They stay connected, but this node’s overlay is frozen. Add the network again with its previous settings: navstar networks add.',
  },
  NETWORK_NEEDS_IPV6: {
    summary: 'The network has only IPv6 addresses, and this kernel has no IPv6',
    hint: 'Use a network with an IPv4 range, or boot this host without ipv6.disable=1.',
  },
  NETWORK_NOT_READY: {
    summary: 'Some hosts do not have a new network yet',
    hint: 'See `navstar status --cluster`. The network exists, and the hosts keep trying.',
  },
  NETWORK_UNKNOWN: {
    summary: 'There is no such network',
    hint: 'List them with navstar networks list.',
  },
  NODE_ID_DUPLICATE: {
    summary: 'A clone of this node is running on another host',
    hint: 'Move the containers off the cloned host, not the original. Then rename its identity.pem and restart its daemon.',
  },
  PEER_CONFLICT: {
    summary: 'Two nodes claim the same part of the overlay',
    hint: 'The cause shows the owner. Both nodes recheck the store by themselves; if this persists, check that they can reach it.',
  },
  PEER_UNREACHABLE: {
    summary: 'A node cannot be reached through the tunnel',
    hint: 'All nodes of an overlay need addresses of the same family, IPv4 or IPv6; see --ip.',
  },
  PORT_TAKEN: {
    summary: 'The host port is in use by the host or by another container',
    hint: 'Choose another host port; the cause shows what uses this one.',
  },
  PROJECT_INVALID: {
    summary: 'A Compose project cannot be prepared',
    hint: 'Check the files with `docker compose config`.',
  },
  PROJECT_RANGE_EXHAUSTED: {
    summary: 'No address range is free for a network of a Compose project',
    hint: 'Remove a project that `navstar compose list` shows as unused, or set project-range to another unused block on this host and run `navstar config reload`.',
  },
  STORE_FORBIDDEN: {
    summary: 'The allocation store denied access to this node',
    hint: 'Use the same credentials as the other nodes, or fix the file’s permissions; see docs/guides/store.md.',
  },
  STORE_MISMATCH: {
    summary: 'Nodes of this cluster use different allocation stores',
    hint: 'Their containers may get the same addresses or not reach each other. A file cannot be shared between hosts. Set the same overlay-store on all nodes, or run navstar cluster store move NODE.',
  },
  STORE_MOVE_FAILED: {
    summary: 'The allocation store was not moved',
    hint: 'Containers are not affected. Run navstar cluster store show to see where the store is, remove the cause, and repeat the command.',
    effect: 'unknown',
  },
  STORE_UNREACHABLE: {
    summary: 'The allocation store did not answer',
    hint: 'Existing allocations are kept; new claims wait. Check that the store’s node runs, that ZooKeeper has a quorum, or that the file’s disk has space.',
    effect: 'unknown',
  },
  SUBNETS_EXHAUSTED: {
    summary: 'All subnets of a network are allocated to other nodes',
    hint: 'Add another network; the ranges of a network in use cannot change. Subnets of lost nodes are freed when their lease expires.',
  },
} as const

/** The error codes that belong neither to the HTTP API nor to overlay networks. */
export const GENERAL_ERRORS = {
  ADDRESS_RANGE_FULL: {
    summary: 'No free address for a named VIP',
    hint: 'Enlarge the VIP range (--vip-range); the VIP stays without an address until then.',
  },
  BACKEND_ADDRESS_REFUSED: {
    summary: 'A task reports an address that is not allowed as a backend',
    hint: 'Give the task an address on a container network, or a host port; see docs/reference/vip-options.md, Addresses.',
  },
  BACKEND_FAMILY_MISMATCH: {
    summary: 'A backend has no address of its VIP’s family',
    hint: 'Give the task an address of the same family as the literal VIP.',
  },
  BACKEND_UNREACHABLE: {
    summary: 'Other hosts cannot reach the port of a container',
    hint: 'Use an overlay network, publish it with `docker run -p PORT`, or name another port with a label such as `VIP_0_PORT=8080`.',
  },
  BPF_LOAD_FAILED: {
    summary: 'The kernel rejected the BPF programs',
    hint: 'Run `navstar doctor`; --dataplane nftables works without BPF.',
  },
  BPF_MAP_FAILED: {
    summary: 'A BPF map could not be read or written',
    hint: 'The daemon rereads and repairs the map automatically. If this persists, check the errno.',
    effect: 'partial',
  },
  BUNDLE_WRITE_FAILED: {
    summary: 'The support bundle was not written',
    hint: 'Run it as root, and give --output a file that does not exist yet.',
  },
  CLUSTER_ISOLATED: {
    summary: 'All other nodes appear to be down',
    hint: 'This node is probably partitioned. It keeps all known backends until a peer is reachable again.',
  },
  CONFIG_INVALID: {
    summary: 'The configuration is invalid',
    hint: 'Each problem is listed; `navstar agent --help` names every option.',
  },
  DAEMON_RUNNING: {
    summary: 'A daemon is running on this host and would restore everything',
    hint: 'Stop it first: systemctl stop navstar navstar-dns.',
  },
  DATAPLANE_UNAVAILABLE: {
    summary: 'The dataplane does not work on this host',
    hint: 'The cause lists the missing requirements of each dataplane.',
  },
  DNS_ENTRY_REFUSED: {
    summary: 'An entry was refused by navstar-dns',
    hint: 'The daemon and navstar-dns may be different versions. Run `systemctl restart navstar-dns`, which loses no queries.',
  },
  DNS_QUERY_FAILED: {
    summary: 'The name cannot be looked up',
    hint: 'Check the name, and run `navstar status` to confirm that DNS is listening.',
  },
  DNS_SERVER_FAILED: {
    summary: 'The DNS server, navstar-dns, failed to start',
    hint: 'See its log. DNS is unavailable until it starts; the daemon keeps retrying.',
  },
  DNS_TIMEOUT: {
    summary: 'None of navstar’s DNS addresses responds',
    hint: 'The host uses its own resolvers. Is `navstar agent` running? See `navstar status`.',
  },
  DOCKER_NETWORK_FAILED: {
    summary: 'The Docker network of an overlay network cannot be created or removed',
    hint: 'See `docker network ls` and Docker’s log, then run `navstar setup --yes`.',
  },
  DOCKER_UNREACHABLE: {
    summary: 'Docker or Podman does not answer',
    hint: 'The last known containers are kept while they run. Start Docker or podman.socket; if it is gone for good, set --docker-host none.',
  },
  FIREWALL_REFUSED: {
    summary: 'The rules that allow container and VIP traffic cannot be added to the host firewall',
    hint: 'Check that iptables-save and nft list ruleset work. Only its owner can change a table with flags owner.',
  },
  GOSSIP_BIND_FAILED: {
    summary: 'The gossip address cannot be bound',
    hint: 'Another process holds the port, or the address is not on this host. Behind 1:1 NAT, set gossip-listen to 0.0.0.0.',
  },
  GOSSIP_MEMBER_ALIVE: {
    summary: 'A node that is alive cannot be forgotten',
    hint: 'To remove it for good, move its tasks, and then run `navstar leave` there.',
  },
  GOSSIP_MEMBER_UNKNOWN: {
    summary: 'No such node is known here',
    hint: 'List them with `navstar nodes list`; the node may be forgotten already.',
  },
  GOSSIP_STATE_UNUSABLE: {
    summary: 'The state directory of this node cannot be used',
    hint: 'The node needs it to keep its identity across restarts; see --state-directory.',
  },
  HOST_RESOLVER_REFUSED: {
    summary: 'The resolver configuration of this host cannot be changed',
    hint: 'See the cause, then run the command again; `navstar host resolver uninstall` reverts the changes.',
    effect: 'partial',
  },
  HOST_RESOLVER_UNVERIFIED: {
    summary: 'Names do not resolve through navstar, so the host keeps its own resolvers',
    hint: 'Check the upstreams with `navstar dns show example.com`, and firewalls with `navstar doctor`.',
  },
  IDENTITY_KEY_INVALID: {
    summary: 'A node key is not an Ed25519 key',
    hint: 'Private keys are PEM (PKCS #8).',
  },
  IP_DETECT_FAILED: {
    summary: 'The --ip-detect executable did not return this node’s address',
    hint: 'Run it by hand: its first line of output must be the address. Or set the address with --ip.',
  },
  KERNEL_OPERATION_FAILED: {
    summary: 'The kernel refused an operation',
    hint: 'Check the errno in the cause. The operation is retried with backoff.',
    effect: 'partial',
  },
  KERNEL_READ_FAILED: {
    summary: 'Kernel state could not be read',
    hint: 'Nothing is changed until it can be read; run `navstar doctor`.',
  },
  KEYRING_INVALID: {
    summary: 'The cluster’s key file is unusable',
    hint: 'Run `navstar join TOKEN` with a new token, or copy the key file of a member, with mode 600.',
  },
  LABEL_COLLISION: {
    summary: 'Two VIP labels share one DNS name',
    hint: 'Rename one of the labels: characters such as `/` are dropped from DNS names.',
  },
  LABEL_INVALID: {
    summary: 'A VIP label is malformed',
    hint: 'Write `/name:port`, `1.2.3.4:port` or `[v6]:port`.',
  },
  MASTERS_UNREADABLE: {
    summary: 'The list of masters or of ZooKeeper’s servers cannot be read',
    hint: 'Check --masters: a master_list is a JSON array. The last known list is kept.',
  },
  MASTER_INVALID: {
    summary: 'A master’s entry in ZooKeeper cannot be parsed',
    hint: 'The entry is skipped. The daemon queries the next master, which redirects to the leader.',
  },
  MASTER_TIMEOUT: {
    summary: 'The leading master stopped sending events and heartbeats',
    hint: 'The daemon resubscribes automatically. If this persists, check the master and the network path to it.',
  },
  MASTER_UNKNOWN: {
    summary: 'No master reports a leader',
    hint: 'Check --masters and that mesos-master runs there; the last known leader is kept.',
  },
  MESOS_FORBIDDEN: {
    summary: 'Mesos refused our credentials',
    hint: 'Set --mesos-token or --mesos-credential for a principal that may view state.',
  },
  MESOS_REDIRECT_LOOP: {
    summary: 'Mesos redirected too often',
    hint: 'Two Mesos processes redirect to each other. The next poll tries again.',
  },
  MESOS_RESPONSE_INVALID: {
    summary: 'The response from Mesos is not valid state',
    hint: 'Is the address a Mesos agent (port 5051)? The last known tasks are kept.',
  },
  MESOS_RESPONSE_TOO_LARGE: {
    summary: 'A Mesos response exceeds the size limit',
    hint: 'Raise --mesos-max-state-bytes; the last known tasks are kept.',
  },
  MESOS_UNAVAILABLE: {
    summary: 'Mesos cannot answer yet',
    hint: 'The agent is recovering or has no leader; polling continues with back-off.',
  },
  MESOS_UNREACHABLE: {
    summary: 'Mesos does not answer',
    hint: 'Start mesos-agent, or correct --mesos. On a node without an agent, set --mesos none.',
  },
  MESOS_UNTRUSTED: {
    summary: 'Mesos presented a certificate that is not trusted',
    hint: 'Set --mesos-ca to the certificate of the signing CA, and check that the host name matches.',
  },
  NAME_COLLISION: {
    summary: 'Tasks of different services share one DNS name',
    hint: 'Rename one of the services: names must differ by more than dots, dashes and dropped characters.',
  },
  NATIVE_MISSING: {
    summary: 'The native addon is not built',
    hint: 'Run `npm run build`.',
  },
  NFT_FAILED: {
    summary: 'The program nft is missing or too old, or it rejected the rules',
    hint: 'The rules in the kernel stay. navstar needs nft 1.0.2 or later (`nft --version`): `apt install nftables` or `dnf install nftables`.',
    effect: 'partial',
  },
  NODE_CLONED: {
    summary: 'This host is a clone of another host and has the same identity',
    hint: 'The daemon restarts with a new identity; the other host is not affected.',
  },
  NOMAD_FORBIDDEN: {
    summary: 'Nomad refuses navstar’s token',
    hint: 'The last known tasks are kept. Set nomad-token to a token that may read the agent, nodes and jobs, and reload navstar. To ignore Nomad, set nomad to none.',
  },
  NOMAD_UNREACHABLE: {
    summary: 'The Nomad client cannot be read',
    hint: 'The last known tasks are kept. Check the client, its servers, and the options nomad-ca and nomad-cert. If Nomad is gone for good, set nomad to none.',
  },
  NOT_READY: {
    summary: 'The daemon is not ready',
    hint: 'Run navstar status to see what it is waiting for.',
  },
  QUOTA_EXCEEDED: {
    summary: 'A task or node exceeds its quota',
    hint: 'Use fewer VIP labels, ports or backends, or spread them over more tasks and nodes. docs/reference/limits.md lists the quotas.',
    effect: 'partial',
  },
  RANGE_CONFLICT: {
    summary: 'An address range of navstar overlaps addresses that this host uses',
    hint: 'Choose unused addresses on all nodes with vip-range, vtep-range, dns-listen or the subnets of the network; see docs/guides/firewalls.md, Address conflicts.',
  },
  RECORD_INVALID: {
    summary: 'A record from another node is invalid',
    hint: 'Its readable parts are used; the node may be running a different version.',
  },
  RECORD_TOO_LARGE: {
    summary: 'A VIP’s backends cannot be advertised to other nodes',
    hint: 'Shorten the VIP label, or spread the tasks over more nodes.',
    effect: 'partial',
  },
  SERVICES_HOST_UNRESOLVED: {
    summary: 'A host name in the services file does not resolve',
    hint: 'Its last known addresses, if any, stay in use, and the rest of the file applies. Correct the name or its DNS records.',
  },
  SERVICES_INVALID: {
    summary: 'The services file cannot be used',
    hint: 'The last good services are kept. Correct the file; `navstar config check` lists its problems.',
  },
  STATE_FILE_LOST: {
    summary: 'A file in the state directory was lost or damaged',
    hint: 'The daemon has continued without it. Check the disk; docs/guides/cluster.md lists the effect of each lost file.',
  },
  STATE_IN_USE: {
    summary: 'Another daemon uses the state directory',
    hint: 'Run only one daemon per host. Check the running one with `navstar status`.',
  },
  STATE_UNSUPPORTED: {
    summary: 'The state directory is of an unsupported version',
    hint: 'Keep the version that ran before, or stop navstar and move the directory away to start as a new node.',
  },
  STATE_WRITE_FAILED: {
    summary: 'The state directory cannot be written',
    hint: 'Free disk space or make the directory writable. The listed state is then saved; a restart before that loses it.',
  },
  TASK_INVALID: {
    summary: 'A task could not be parsed',
    hint: 'It is skipped and counted; the other tasks work. The cause names the field.',
  },
  TASK_UNKNOWN: {
    summary: 'No task or container has that name, id or address',
    hint: 'Give a name that `navstar tasks list` shows.',
  },
  UNEXPECTED: {
    summary: 'An unexpected error',
    hint: 'This is a bug in navstar; please report it with the cause.',
    effect: 'unknown',
  },
  USAGE_INVALID: {
    summary: 'The command line is invalid',
    hint: 'Run `navstar COMMAND --help` to see the arguments and flags of a command.',
  },
  VIP_ADDRESS_COLLISION: {
    summary: 'A literal VIP has the address of a named VIP',
    hint: 'Give the literal VIP an address outside of --vip-range; until then only the named VIP is served.',
  },
  VIP_ADDRESS_REFUSED: {
    summary: 'A literal VIP requests an address that is not allowed',
    hint: 'Use a named VIP (/web:80), or a free private address; see docs/reference/vip-options.md, Addresses.',
  },
  VIP_OPTION_CONFLICT: {
    summary: 'The tasks of a VIP disagree on the value of an option',
    hint: 'This is temporary during a rolling deployment. Otherwise, give all tasks of the service the same labels.',
  },
  VIP_OPTION_INVALID: {
    summary: 'A VIP option is invalid',
    hint: 'Correct the label, or the node’s option that the cause names. The VIP is served without the option until then.',
  },
  VIP_OPTION_UNSUPPORTED: {
    summary: 'This node’s dataplane does not support a VIP option',
    hint: 'This node serves the VIP without the option. docs/reference/vip-options.md lists the options of each dataplane.',
  },
  VIP_UNKNOWN: {
    summary: 'No VIP of this node has that name or address',
    hint: 'List VIPs with navstar services list; specify one by its name, such as web or web.docker, or as ADDRESS:PORT.',
  },
  ZOOKEEPER_FORBIDDEN: {
    summary: 'ZooKeeper denied read access',
    hint: 'Use credentials with read access to the path: --masters zk://USER:PASSWORD@HOST:2181/mesos.',
  },
  ZOOKEEPER_UNREACHABLE: {
    summary: 'ZooKeeper does not answer',
    hint: 'Check --masters and that ZooKeeper has a quorum; the last known leader is kept.',
  },
} as const

interface ErrorDescription {
  readonly summary: string
  /** The action that an operator can take to resolve this error. */
  readonly hint: string
  /**
   * Whether the failed operation took partial effect, or its effect is unknown. If absent, the
   * operation changed nothing.
   */
  readonly effect?: 'partial' | 'unknown'
}

export type ErrorCode =
  | keyof typeof API_ERRORS
  | keyof typeof GENERAL_ERRORS
  | keyof typeof JOIN_ERRORS
  | keyof typeof OVERLAY_ERRORS

/**
 * Every code that navstar reports. A test checks that `docs/reference/errors.md` lists the same
 * codes.
 */
export const ERROR_CODES: Readonly<Record<ErrorCode, ErrorDescription>> = {
  ...API_ERRORS,
  ...GENERAL_ERRORS,
  ...JOIN_ERRORS,
  ...OVERLAY_ERRORS,
}

export function isErrorCode(code: string): code is ErrorCode {
  return Object.hasOwn(ERROR_CODES, code)
}
