/** The codes of overlay networks and of runtimes that ask for addresses; see `error-codes.ts`. */
export const OVERLAY_ERROR_CODES = {
  ADDRESSES_EXHAUSTED: {
    summary: 'A network has no free address for a container on this node',
    hint: 'The node takes a further block if there is one; see navstar networks show, and enlarge the network.',
  },
  ADDRESS_OUTSIDE: {
    summary: 'A container asked for an address that this node does not hold',
    hint: 'The cause says where it belongs: start the container there, or let it have any address.',
  },
  ADDRESS_TAKEN: {
    summary: 'A container asked for an address that is in use, or was a moment ago',
    hint: 'The cause names who has it; ask for another address, or for none.',
  },
  ALLOCATION_UNCONFIRMED: {
    summary: 'This node cannot confirm which addresses it holds',
    hint: 'New containers wait until the allocation store answers; running ones keep their addresses.',
  },
  ATTACHMENTS_NOT_KEPT: {
    summary: 'An address cannot be recorded on disk, so it is not given out',
    hint: 'See the disk of --state-directory: it may be full or read-only.',
  },
  ATTACHMENTS_UNREADABLE: {
    summary: 'The record of the containers’ addresses cannot be read',
    hint: 'No address is given out, lest one be used twice. See the cause: make room, or restore or remove the file.',
  },
  BLOCKS_EXHAUSTED: {
    summary: 'Other nodes hold all blocks of a network',
    hint: 'Enlarge the network or take smaller blocks; those of lost nodes return after their lease.',
  },
  CNI_BIND_FAILED: {
    summary: 'The socket for container runtimes cannot be opened',
    hint: 'See the cause; another daemon may use it: choose another with --cni-socket.',
  },
  CNI_CONFIGURATION_INVALID: {
    summary: 'A runtime passed a network configuration that cannot be used',
    hint: 'Correct the file in the CNI configuration directory, or what the task asks for.',
  },
  CNI_CONTAINER_UNKNOWN: {
    summary: 'A runtime asks about a container that is not attached',
    hint: 'The runtime should attach it (ADD) first.',
  },
  CNI_ENVIRONMENT_INVALID: {
    summary: 'A runtime passed a variable that cannot be used',
    hint: 'The cause names the variable; it is the runtime that sets it.',
  },
  CNI_INSTALL_FAILED: {
    summary: 'The plugin for container runtimes was not installed or removed',
    hint: 'Run it as root; the cause names the file. It can be repeated.',
    effect: 'partial',
  },
  CNI_VERSION_UNSUPPORTED: {
    summary: 'A network configuration names an unknown version of CNI',
    hint: 'Use a cniVersion from 0.1.0 to 1.1.0, or none for Mesos.',
  },
  ENCRYPTION_KEY_MISSING: {
    summary: 'Nothing can be sent to some nodes in encrypted networks: there is no common key',
    hint: 'Copy the same key file to all nodes (navstar keys). New nodes need a second. Until then packets are dropped.',
  },
  ENCRYPTION_UNSUPPORTED: {
    summary: 'This kernel cannot encrypt, so encrypted networks stay closed on this node',
    hint: 'It needs ESP with AES-GCM: modules esp4, esp6, gcm (CONFIG_INET_ESP, CONFIG_INET6_ESP, CONFIG_CRYPTO_GCM).',
  },
  NETWORKS_UNREADABLE: {
    summary: 'The definitions of networks cannot be read',
    hint: 'The last known ones count, and none can be changed. The cause says where and what is wrong.',
  },
  NETWORK_CONTRADICTED: {
    summary: 'A network is defined otherwise than this node’s configuration has it',
    hint: 'The cluster’s definition counts. Change it with navstar networks set, or correct the configuration.',
  },
  NETWORK_EXISTS: {
    summary: 'There is another network of this name',
    hint: 'See navstar networks show; change it with navstar networks set.',
  },
  NETWORK_INVALID: {
    summary: 'A network cannot be as it is asked for',
    hint: 'Each problem is listed; see navstar networks --help.',
  },
  NETWORK_IN_USE: {
    summary: 'A network is in use',
    hint: 'Stop its containers first. With --force they lose their network.',
  },
  NETWORK_UNKNOWN: {
    summary: 'There is no such network',
    hint: 'List them with navstar networks list.',
  },
  NODE_RUNS_TWICE: {
    summary: 'A copy of this node runs elsewhere',
    hint: 'Remove identity.pem from the state directory of the copy: it then joins as a node of its own.',
  },
  PEER_CONTESTED: {
    summary: 'Two nodes say that they have the same part of the overlay',
    hint: 'The cause names who has it. If it lasts, restart the daemon on the other node, so that it asks the store.',
  },
  PEER_UNREACHABLE: {
    summary: 'Another node cannot be reached by a tunnel from here',
    hint: 'All nodes of an overlay need addresses of the same family, IPv4 or IPv6; see --ip.',
  },
  PORT_TAKEN: {
    summary: 'A port of the host is mapped to another container',
    hint: 'Choose another host port; the cause names who has it.',
  },
  STORE_FORBIDDEN: {
    summary: 'The allocation store refused this node',
    hint: 'Give the credentials that the other nodes use, or the rights to the file; see docs/overlay.md.',
  },
  STORE_UNREACHABLE: {
    summary: 'The allocation store did not answer',
    hint: 'What is held stays held; new claims wait. See that ZooKeeper has a quorum, or the file’s disk room.',
    effect: 'unknown',
  },
} as const
