import { ADMIN_ERROR_CODES } from './admin-error-codes.ts'
import { OVERLAY_ERROR_CODES } from './overlay-error-codes.ts'

/** All but those of `admin-error-codes.ts` and `overlay-error-codes.ts`, in alphabetical order. */
export const BASE_ERROR_CODES = {
  ADDRESS_CLAIMS_UNREADABLE: {
    summary: 'The saved addresses of named VIPs cannot be read',
    hint: 'The file is ignored and rewritten; named VIPs get the addresses known to the cluster.',
  },
  ADDRESS_RANGE_FULL: {
    summary: 'No free address for a named VIP',
    hint: 'Enlarge the VIP range (--vip-range); the VIP stays without an address until then.',
  },
  BACKEND_FAMILY_MISMATCH: {
    summary: 'A backend has no address of its VIP’s family',
    hint: 'Give the task an address of the same family as the literal VIP.',
  },
  BACKEND_UNREACHABLE: {
    summary: 'Other hosts cannot reach the port of a container',
    hint: 'Publish it with `docker run -p PORT`, or name another port with a label such as `VIP_0_PORT=8080`.',
  },
  BPF_LOAD_FAILED: {
    summary: 'The kernel refused the BPF programs',
    hint: 'Run `navstar doctor`; --plane nftables works without BPF.',
  },
  BPF_MAP_FAILED: {
    summary: 'A BPF map could not be read or written',
    hint: 'The next round reads the map again and repairs it; if it repeats, see the errno.',
    effect: 'partial',
  },
  BUNDLE_NOT_WRITTEN: {
    summary: 'The support bundle was not written',
    hint: 'Run it as root, and give --output a file that does not exist yet.',
  },
  CLUSTER_ISOLATED: {
    summary: 'All other nodes appear to be down',
    hint: 'This node is probably cut off: it keeps all backends until it hears from others again.',
  },
  CONFIG_INVALID: {
    summary: 'The configuration is invalid',
    hint: 'Each problem is listed; `navstar agent --help` names every option.',
  },
  DAEMON_RUNNING: {
    summary: 'A daemon is running on this host and would restore everything',
    hint: 'Stop it first: systemctl stop navstar navstar-dns.',
  },
  DNS_ENTRY_REFUSED: {
    summary: 'An entry was refused by navstar-dns',
    hint: 'The daemon and navstar-dns may be different versions. Stop navstar-dns; the daemon restarts it.',
  },
  DNS_QUERY_FAILED: {
    summary: 'The name cannot be looked up',
    hint: 'Check the name, and run `navstar status` to confirm that DNS is listening.',
  },
  DNS_SERVER_FAILED: {
    summary: 'The DNS server, navstar-dns, failed to start',
    hint: 'See its log. DNS is unavailable until it starts; the daemon keeps retrying.',
  },
  DNS_SILENT: {
    summary: 'None of navstar’s DNS addresses responds',
    hint: 'The host uses its own resolvers. Is `navstar agent` running? See `navstar status`.',
  },
  DOCKER_UNREACHABLE: {
    summary: 'Docker does not answer',
    hint: 'The last known containers are kept. Start Docker; if it is gone for good, set --docker none.',
  },
  FIREWALL_REFUSED: {
    summary: 'The rules that allow container and VIP traffic cannot be added to the host firewall',
    hint: 'See navstar doctor. firewalld 2.1 and later needs NftablesTableOwner=no in firewalld.conf.',
  },
  GOSSIP_BIND_FAILED: {
    summary: 'The gossip address cannot be bound',
    hint: 'Another process holds the port, or the address is not on this host; see --gossip-listen.',
  },
  GOSSIP_KEYS_INVALID: {
    summary: 'The cluster’s key file is unusable',
    hint: 'See `navstar keys`; all nodes of a cluster need the same file.',
  },
  GOSSIP_KEY_INVALID: {
    summary: 'A node key or cluster CA key is not an Ed25519 key',
    hint: 'Private keys are PEM (PKCS #8); the CA’s public key is base64 of 32 bytes.',
  },
  GOSSIP_MEMBER_ALIVE: {
    summary: 'A node that is alive cannot be forgotten',
    hint: 'Run `navstar leave --yes` there, or stop its daemon first.',
  },
  GOSSIP_MEMBER_UNKNOWN: {
    summary: 'No such node is known here',
    hint: 'List them with `navstar nodes`; the node may be forgotten already.',
  },
  GOSSIP_STATE_UNUSABLE: {
    summary: 'The state directory of this node cannot be used',
    hint: 'The node needs it to keep its identity across restarts; see --state-directory.',
  },
  HOST_RESOLVER_REFUSED: {
    summary: 'The resolver configuration of this host cannot be changed',
    hint: 'See the cause, then run the command again; `navstar resolvconf --undo` reverts the changes.',
    effect: 'partial',
  },
  IP_DETECT_FAILED: {
    summary: 'The --ip-detect executable did not return this node’s address',
    hint: 'Run it by hand: its first line of output must be the address. Or set the address with --ip.',
  },
  KERNEL_OPERATION_FAILED: {
    summary: 'The kernel refused an operation',
    hint: 'The errno says why; the object is retried with back-off.',
    effect: 'partial',
  },
  KERNEL_READ_FAILED: {
    summary: 'Kernel state could not be read',
    hint: 'Nothing is changed until it can be read; run `navstar doctor`.',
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
    hint: 'It is skipped: the next master is asked, which redirects to the leader.',
  },
  MASTER_SILENT: {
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
    hint: 'Two nodes point at each other; the next poll tries again.',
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
    hint: 'Check --mesos and that mesos-agent runs; the last known tasks are kept.',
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
  NODE_IS_COPY: {
    summary: 'This host is a clone of another host and has the same identity',
    hint: 'The daemon restarts with a new identity; the other host is not affected.',
  },
  NOT_READY: {
    summary: 'The daemon is not ready',
    hint: 'Run navstar status to see what it is waiting for.',
  },
  PLANE_SWITCH_FAILED: {
    summary: 'Another data plane could not take over',
    hint: 'The previous plane stays active. `navstar plane` shows what each plane lacks.',
  },
  PLANE_UNAVAILABLE: {
    summary: 'The data plane does not work on this host',
    hint: 'The cause names what each plane lacks.',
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
  SERVICES_INVALID: {
    summary: 'The services file cannot be used',
    hint: 'The last good services are kept. Correct the file; `navstar config check` lists its problems.',
  },
  STATE_IN_USE: {
    summary: 'Another daemon uses the state directory',
    hint: 'Run one daemon per host: stop the other first, or give this one a separate --state-directory.',
  },
  STATE_NOT_WRITTEN: {
    summary: 'The state directory cannot be written',
    hint: 'Free disk space or make the directory writable. The listed state is then saved; a restart before that loses it.',
  },
  TASK_INVALID: {
    summary: 'A task could not be parsed',
    hint: 'It is skipped and counted; the other tasks work. The cause names the field.',
  },
  UNEXPECTED: {
    summary: 'An unexpected error',
    hint: 'This is a bug in navstar; please report it with the cause.',
    effect: 'unknown',
  },
  VIP_ADDRESS_COLLISION: {
    summary: 'A literal VIP has the address and port of a named VIP',
    hint: 'Give the literal VIP an address outside of --vip-range; until then only the named VIP is served.',
  },
  VIP_ADDRESS_REFUSED: {
    summary: 'A literal VIP requests an address that is not allowed',
    hint: 'Use a named VIP (/web:80), or a free private address; see docs/vip-options.md, Addresses.',
  },
  VIP_OPTION_CONTESTED: {
    summary: 'The tasks of a VIP disagree on the value of an option',
    hint: 'This is temporary during a rolling deployment. Otherwise, give all tasks of the service the same labels.',
  },
  VIP_OPTION_INVALID: {
    summary: 'A VIP option is invalid',
    hint: 'Correct the label; the VIP is served without the option until then.',
  },
  VIP_OPTION_UNSUPPORTED: {
    summary: 'This node’s data plane does not support a VIP option',
    hint: 'This node serves the VIP without the option. docs/vip-options.md lists what each plane supports.',
  },
  VIP_UNKNOWN: {
    summary: 'No VIP of this node has that name or address',
    hint: 'List VIPs with navstar vips; specify one as web, web.marathon or 11.0.0.37:80.',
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

/** What a code means. */
interface ErrorMeaning {
  readonly summary: string
  /** What the operator can do. */
  readonly hint: string
  /** What happened to the state of the object; absent: nothing. */
  readonly effect?: 'partial' | 'unknown'
}

/** A code of the registry. */
export type ErrorCode =
  | keyof typeof ADMIN_ERROR_CODES
  | keyof typeof BASE_ERROR_CODES
  | keyof typeof OVERLAY_ERROR_CODES

/**
 * Every code that navstar reports. Codes are never reused. `docs/errors.md` lists the same; a test compares both.
 */
export const ERROR_CODES: Readonly<Record<ErrorCode, ErrorMeaning>> = {
  ...ADMIN_ERROR_CODES,
  ...BASE_ERROR_CODES,
  ...OVERLAY_ERROR_CODES,
}
