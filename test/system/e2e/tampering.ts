/** Third-party tampering with a host's dataplane while the daemon runs. */
import { mkdir } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { execCommand } from '../../../src/base/exec.ts'
import { LAYOUT_VERSION } from '../../../src/l4lb/dataplane/ebpf/loader.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import type { TestCluster } from './cluster.ts'

export interface Tampering {
  readonly name: string
  readonly make: (cluster: TestCluster) => Promise<unknown>
}

/**
 * One edit for each way in which the daemon detects tampering at once or in a poll. The conformance suite and the
 * dataplanes' convergence tests cover the other kinds of tampering.
 */
export const TAMPERINGS: Readonly<Record<'nftables' | 'ebpf', readonly Tampering[]>> = {
  nftables: [
    {
      name: 'its table is deleted',
      make: ({ host }) => inHost(host, 'nft', 'delete', 'table', 'inet', 'navstar'),
    },
    {
      name: 'its table is made dormant',
      make: ({ host }) => inHost(host, 'nft', 'add table inet navstar { flags dormant; }'),
    },
    {
      name: 'its route is deleted',
      make: ({ host }) => inHost(host, 'ip', 'route', 'flush', 'proto', '117'),
    },
  ],
  ebpf: [
    {
      name: 'its table is deleted',
      make: ({ host }) => inHost(host, 'nft', 'delete', 'table', 'inet', 'navstar'),
    },
    {
      name: 'a link is detached',
      make: ({ host }) =>
        execCommand('bpftool', ['link', 'detach', 'pinned', pinned(host, 'link-connect4')]),
    },
  ],
}

const FOREIGN_TABLE = `table inet foreign {
  map ports { type inet_service : ipv4_addr . inet_service; elements = { 7 : 192.0.2.1 . 7 } }
  set mine { type ipv4_addr; elements = { 192.0.2.9 } }
  chain prerouting {
    type nat hook prerouting priority -150
    ip daddr 192.0.2.9 tcp dport 80 dnat ip to 192.0.2.1:9
  }
  chain output {
    type nat hook output priority -150
    ip daddr 192.0.2.9 tcp dport 80 dnat ip to 192.0.2.1:9
  }
  chain forward {
    type filter hook forward priority -1
    ct state invalid drop
  }
}
`

/** Creates third-party objects: a table whose chains run before ours, a route and a BPF map. */
export async function addForeign(host: ClusterHost): Promise<void> {
  await execCommand(
    'ip',
    ['netns', 'exec', host.sandbox.namespace, 'nft', '-f', '-'],
    FOREIGN_TABLE,
  )
  await inHost(host, 'ip', 'route', 'add', '11.99.0.0/16', 'via', '10.99.0.254')
  await mkdir(dirname(foreignPin(host)), { recursive: true })
  const shape = ['type', 'hash', 'key', '4', 'value', '4', 'entries', '8', 'name', 'foreign']
  await execCommand('bpftool', ['map', 'create', foreignPin(host), ...shape])
  const entry = ['key', '1', '2', '3', '4', 'value', '5', '6', '7', '8']
  await execCommand('bpftool', ['map', 'update', 'pinned', foreignPin(host), ...entry])
}

/** Dumps the objects that {@link addForeign} created. */
export async function readForeign(host: ClusterHost): Promise<readonly string[]> {
  return [
    await inHost(host, 'nft', '-a', '-s', 'list', 'table', 'inet', 'foreign'),
    await inHost(host, 'ip', 'route', 'show', '11.99.0.0/16'),
    await execCommand('bpftool', ['-j', 'map', 'dump', 'pinned', foreignPin(host)]),
  ]
}

function foreignPin({ sandbox }: ClusterHost): string {
  return `${sandbox.pinDirectory}-foreign`
}

function inHost({ sandbox }: ClusterHost, ...command: readonly string[]): Promise<string> {
  return execCommand('ip', ['netns', 'exec', sandbox.namespace, ...command])
}

function pinned(host: ClusterHost, name: string): string {
  return join(host.sandbox.pinDirectory, LAYOUT_VERSION, name)
}
