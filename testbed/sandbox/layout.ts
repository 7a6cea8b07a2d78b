/**
 * A sandbox is the set of namespaces, cgroups, BPF pins and files of one demo, test or benchmark.
 * Every name contains the sandbox's id, so sandboxes can coexist and be removed independently.
 */
import { join } from 'node:path'

export interface Sandbox {
  readonly id: string
  /** Contains the owner file, sockets and scripts. While it exists, the sandbox needs clean-up. */
  readonly stateDirectory: string
  /** The prefix of all network namespace names in the sandbox. */
  readonly namespacePrefix: string
  /** The namespace of the network between the hosts. */
  readonly fabric: string
  readonly cgroup: string
  readonly pinDirectory: string
  host(name: string): HostSandbox
}

/** The names and paths of one simulated host in a sandbox. */
export interface HostSandbox {
  readonly name: string
  readonly namespace: string
  readonly namespacePath: string
  readonly cgroup: string
  readonly pinDirectory: string
  /** The path of a script that runs a command on the host: `SCRIPT COMMAND…`. */
  readonly script: string
  container(index: number): string
}

/** The parent of all sandboxes' state directories. */
export const STATE_ROOT = '/run/navstar-demo'

const NAMESPACE_PREFIX = 'nsd-'

/**
 * Computes a sandbox's names and paths without creating anything.
 *
 * @param cgroupRoot the cgroup2 mount point
 */
export function sandboxLayout(id: string, cgroupRoot: string): Sandbox {
  return buildSandboxLayout({
    id,
    stateDirectory: join(STATE_ROOT, id),
    namespacePrefix: `${NAMESPACE_PREFIX}${id}-`,
    cgroup: join(cgroupRoot, `navstar-demo-${id}`),
    pinDirectory: `/sys/fs/bpf/navstar-demo-${id}`,
  })
}

/**
 * Derives the names of a sandbox's hosts and containers from its directories and name prefix.
 *
 * @param scriptSuffix is appended to a host's name to form the file name of its script
 */
export function buildSandboxLayout(
  { id, stateDirectory, namespacePrefix, cgroup, pinDirectory }: Omit<Sandbox, 'fabric' | 'host'>,
  scriptSuffix = '',
): Sandbox {
  return {
    id,
    stateDirectory,
    namespacePrefix,
    cgroup,
    pinDirectory,
    fabric: `${namespacePrefix}fabric`,
    host: (name) => ({
      name,
      namespace: `${namespacePrefix}${name}`,
      namespacePath: `/run/netns/${namespacePrefix}${name}`,
      cgroup: join(cgroup, name),
      pinDirectory: join(pinDirectory, name),
      script: join(stateDirectory, `${name}${scriptSuffix}`),
      container: (index) => `${namespacePrefix}${name}-c${index}`,
    }),
  }
}
