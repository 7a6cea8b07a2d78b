/** The codes of overlay networks and of runtimes that ask for addresses; see `error-codes.ts`. */
export const OVERLAY_ERROR_CODES = {
  ADDRESSES_EXHAUSTED: {
    summary: 'A network has no free address for a container on this node',
    hint: 'The node claims another block if one is free; see navstar networks show, and enlarge the network.',
  },
  ADDRESS_OUTSIDE: {
    summary: 'A container requested an address outside this node’s blocks',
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
  ATTACHMENTS_NOT_KEPT: {
    summary: 'An address cannot be saved to disk, so it is not assigned',
    hint: 'Check whether the disk of --state-directory is full or read-only.',
  },
  ATTACHMENTS_UNREADABLE: {
    summary: 'The database of container addresses cannot be read',
    hint: 'To avoid duplicates, no addresses are assigned. See the cause: free disk space, or restore or remove the file.',
  },
  BLOCKS_EXHAUSTED: {
    summary: 'All blocks of a network are allocated to other nodes',
    hint: 'Enlarge the network or use smaller blocks. Blocks of lost nodes are freed when their lease expires.',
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
    summary: 'A runtime asks about a container that is not attached',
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
  ENCRYPTION_KEY_MISSING: {
    summary: 'Encrypted networks cannot reach some nodes: there is no shared key',
    hint: 'Copy the same key file to all nodes (navstar keys). New nodes take about a second. Until then packets are dropped.',
  },
  ENCRYPTION_UNSUPPORTED: {
    summary: 'This kernel cannot encrypt, so encrypted networks are unavailable on this node',
    hint: 'It needs ESP with AES-GCM: modules esp4, esp6, gcm (CONFIG_INET_ESP, CONFIG_INET6_ESP, CONFIG_CRYPTO_GCM).',
  },
  NETWORKS_UNREADABLE: {
    summary: 'The network definitions cannot be read',
    hint: 'The last known definitions stay in effect and cannot be changed. See the cause for details.',
  },
  NETWORK_CONTRADICTED: {
    summary: 'A network’s definition differs from this node’s configuration',
    hint: 'The cluster’s definition applies. Change it with navstar networks set, or correct the configuration.',
  },
  NETWORK_EXISTS: {
    summary: 'A network with this name already exists',
    hint: 'See navstar networks show; change it with navstar networks set.',
  },
  NETWORK_INVALID: {
    summary: 'The network definition is invalid',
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
    hint: 'Remove identity.pem from the copy’s state directory; it then joins as a separate node.',
  },
  PEER_CONTESTED: {
    summary: 'Two nodes claim the same part of the overlay',
    hint: 'The cause shows the owner. If this persists, restart the daemon on the other node so that it rechecks the store.',
  },
  PEER_UNREACHABLE: {
    summary: 'A node cannot be reached through the tunnel',
    hint: 'All nodes of an overlay need addresses of the same family, IPv4 or IPv6; see --ip.',
  },
  PORT_TAKEN: {
    summary: 'The host port is already mapped to another container',
    hint: 'Choose another host port; the cause shows which container uses this one.',
  },
  STORE_FORBIDDEN: {
    summary: 'The allocation store denied access to this node',
    hint: 'Use the same credentials as the other nodes, or fix the file’s permissions; see docs/overlay.md.',
  },
  STORE_UNREACHABLE: {
    summary: 'The allocation store did not answer',
    hint: 'Existing allocations are kept; new claims wait. Check that ZooKeeper has a quorum, or that the file’s disk has space.',
    effect: 'unknown',
  },
} as const
