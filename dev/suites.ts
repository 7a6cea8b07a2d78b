/** The system test suites. Suite NAME consists of the test files in `test/system/NAME`. */
import { globSync } from 'node:fs'
import { join } from 'node:path'
import type { ToolName } from './tools.ts'

export interface Suite {
  readonly name: string
  readonly description: string
  readonly tools: readonly ToolName[]
  /** Its tests assert on durations, so it runs alone and one file at a time. */
  readonly isTimed?: boolean
  /** The least number of its files that run at a time; default 1. */
  readonly workers?: number
  /** The time after which one of its test files is killed; default 500. */
  readonly fileLimitSeconds?: number
}

/** The upgrade from the previous release runs only if its package is given. */
const HAS_PREVIOUS_PACKAGE = Boolean(process.env['PREVIOUS_PACKAGE'])

/** In the order in which they start: the longest first. */
export const SUITES: readonly Suite[] = [
  {
    name: 'guest',
    description: 'IPVS, IPsec and the BPF programs on Debian kernels, in UML and QEMU',
    tools: ['netfilter', 'guest'],
    fileLimitSeconds: process.env['WITH_IPVS'] === '1' ? 1800 : 1200,
  },
  {
    name: 'e2e',
    description: 'whole daemons on one or more hosts, with faults',
    tools: ['netfilter'],
    workers: 2,
  },
  {
    name: 'systemd',
    description: 'packages, upgrades and resolver set-up on a host that boots systemd',
    tools: HAS_PREVIOUS_PACKAGE ? ['systemd', 'nfpm', 'zookeeper'] : ['systemd', 'nfpm'],
    fileLimitSeconds: HAS_PREVIOUS_PACKAGE ? 2500 : 800,
  },
  {
    name: 'conformance',
    description: 'every dataplane against the same cases, with real packets',
    tools: ['netfilter'],
    fileLimitSeconds: 300,
  },
  {
    name: 'kernel',
    description: 'the kernel bindings, the overlay, CNI and host firewalls',
    tools: ['netfilter', 'cni'],
    fileLimitSeconds: 300,
  },
  {
    name: 'mesos',
    description:
      'a real Apache Mesos next to the simulated one, and the acceptance matrix of DC/OS',
    tools: ['netfilter', 'mesos', 'docker', 'cni'],
  },
  {
    name: 'nomad',
    description: 'a real Nomad as a task source, and a service that moves to it from a real Mesos',
    tools: ['netfilter', 'nomad', 'mesos', 'cni'],
  },
  {
    name: 'simulation',
    description: 'short runs of the gossip and IPAM simulators and of the fuzzer',
    tools: [],
  },
  { name: 'zookeeper', description: 'real ZooKeeper ensembles', tools: ['zookeeper'] },
  { name: 'dns', description: 'navstar-dns under load and against Knot', tools: ['dns'] },
  {
    name: 'docker',
    description: 'two versions of Docker, Compose, Podman and the services file as task sources',
    tools: ['docker', 'engines', 'prometheus'],
  },
  {
    name: 'prometheus',
    description: 'metrics, alerts and dashboards in a real Prometheus',
    tools: ['prometheus'],
  },
  {
    name: 'shell',
    description: 'the CLI in a terminal, completion, the man page and the release scripts',
    tools: ['shells'],
  },
  {
    name: 'chaos',
    description: 'one fault of each kind under continuous load; any failed request counts',
    tools: ['netfilter', 'zookeeper'],
    isTimed: true,
  },
  { name: 'browser', description: 'the UI in Chromium', tools: ['chromium'], isTimed: true },
  {
    name: 'timing',
    description: 'failover times, incidents and the demo',
    tools: ['netfilter'],
    // The long form of the incidents waits for the cluster to recover after each.
    fileLimitSeconds: process.env['AT_REST'] === '1' ? 1800 : 500,
    isTimed: true,
  },
]

/** Selected like a suite. It is not part of `npm test` because it compiles every crate again. */
export const CLIPPY = 'clippy'

/** Every name that `npm run test:system` accepts. */
export const SUITE_NAMES: readonly string[] = [...SUITES.map(({ name }) => name), CLIPPY]

/** These files run only inside a guest kernel, which `test/system/guest/ipvs.test.ts` boots. */
export const INSIDE_GUEST = 'test/system/guest/inside'

/** A suite and those of its test files that are to run. */
export interface Selection {
  readonly suite: Suite
  readonly files: readonly string[]
}

/**
 * Resolves command-line words. The name of a suite selects that suite, and any other word selects
 * the files whose path contains it. An empty list selects everything.
 */
export function selectSuites(words: readonly string[]): {
  readonly selections: readonly Selection[]
  readonly unmatched: readonly string[]
} {
  const cwd = join(import.meta.dirname, '..')
  const paths = globSync('test/system/**/*.test.ts', { cwd, exclude: [`${INSIDE_GUEST}/**`] })
  const matches = (path: string, word: string) =>
    path.includes(SUITE_NAMES.includes(word) ? `test/system/${word}/` : word)
  const selected = paths.filter(
    (path) => words.length === 0 || words.some((word) => matches(path, word)),
  )
  return {
    selections: SUITES.map((suite) => ({
      suite,
      files: selected.filter((path) => matches(path, suite.name)),
    })).filter(({ files }) => files.length > 0),
    unmatched: words.filter(
      (word) => word !== CLIPPY && !paths.some((path) => matches(path, word)),
    ),
  }
}
