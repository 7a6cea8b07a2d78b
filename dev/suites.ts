/** The system test suites. Suite NAME consists of the test files in `test/system/NAME`. */
import { globSync } from 'node:fs'
import { join } from 'node:path'
import type { ToolName } from './tools.ts'

export interface Suite {
  readonly name: string
  readonly description: string
  readonly tools: readonly ToolName[]
  /** The cores that it needs for itself, because it asserts on durations. Its files run one at a time. */
  readonly cores?: 1 | 2
  /** The least number of its files that run at a time; default 1. */
  readonly workers?: number
  /** The time after which one of its test files is killed; default 500. */
  readonly fileLimitSeconds?: number
  /** The limit of each test and hook, if they need more than those of other suites. */
  readonly testLimitSeconds?: number
}

/** Set by `npm run test:release`, which runs {@link RELEASE_FILES} instead of the other files. */
export const IS_RELEASE: boolean = process.env['RELEASE_TESTS'] === '1'

/** The duration of the soak test on installed hosts. Below half an hour, the daemon's heap is still growing. */
export const SOAK_MINUTES: number = Number(process.env['SOAK_MINUTES'] ?? 30)

/** How unit tests wait for a condition, in milliseconds. Only a failing test reaches the timeout. */
export const UNIT_POLL_OPTIONS = { timeout: 50_000, interval: 5 } as const

/** The files that take too long for every change. */
const RELEASE_FILES = [
  'chaos/chaos',
  'chaos/soak',
  'e2e/bad-starts',
  'e2e/leak',
  'e2e/local-users',
  'e2e/migration',
  'e2e/quoted-commands',
  'e2e/restart',
  'guest/arm64',
  'guest/dataplanes',
  'guest/ipvs-all',
  'guest/ipvs-ingress',
  'guest/migration',
  'guest/wireguard',
  'guest/without-ipv6',
  'mesos/guide',
  'mesos/singularity',
  'systemd/cluster/encryption',
  'systemd/cluster/faults',
  'systemd/cluster/half-open',
  'systemd/cluster/membership',
  'systemd/cluster/removal',
  'systemd/cluster/upgrade',
  'systemd/guides/dead-host',
  'systemd/guides/guides',
  'systemd/package/power-loss',
].map((name) => `test/system/${name}.test.ts`)

/** In the order in which they start: the longest first, and those that need a core last. */
export const SUITES: readonly Suite[] = [
  {
    name: 'e2e',
    description: 'whole daemons on one or more hosts, with faults',
    tools: ['netfilter'],
    workers: 2,
  },
  {
    name: 'systemd',
    description: 'packages, upgrades and resolver set-up on a host that boots systemd',
    tools: [
      'systemd',
      'nfpm',
      'traefik',
      ...(IS_RELEASE ? (['netfilter', 'nomad'] as const) : []),
      'prometheus',
    ],
    fileLimitSeconds: IS_RELEASE ? 3000 : 1800,
    // Installing a cluster takes two minutes on a slow machine, and more than four next to other suites.
    testLimitSeconds: 600,
    workers: 2,
  },
  {
    name: 'conformance',
    description: 'every dataplane against the same cases, with real packets',
    tools: ['netfilter'],
    fileLimitSeconds: 300,
  },
  {
    name: 'guest',
    description: 'IPVS, WireGuard and the BPF programs on Debian kernels, in UML and QEMU',
    tools: ['netfilter', 'guest', ...(IS_RELEASE ? (['arm64', 'nfpm', 'zig'] as const) : [])],
    fileLimitSeconds: IS_RELEASE ? 3600 : 1200,
    workers: IS_RELEASE ? 2 : 1,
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
      'a real Mesos cluster on installed hosts, the simulator, and the acceptance matrix of DC/OS',
    tools: [
      'netfilter',
      'mesos',
      'docker',
      'cni',
      'zookeeper',
      'systemd',
      'nfpm',
      ...(IS_RELEASE ? (['singularity'] as const) : []),
    ],
    fileLimitSeconds: 1200,
    testLimitSeconds: 600,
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
    description: 'one fault of each kind under continuous load, and the soak of installed hosts',
    tools: ['netfilter', 'zookeeper', 'systemd', 'nfpm'],
    fileLimitSeconds: 1800 + 60 * SOAK_MINUTES,
    testLimitSeconds: 1200,
    cores: 2,
  },
  {
    name: 'timing',
    description: 'failover times, incidents and the demo',
    tools: ['netfilter'],
    // The long form of the incidents waits for the cluster to recover after each.
    fileLimitSeconds: process.env['AT_REST'] === '1' ? 1800 : 500,
    cores: 1,
  },
  { name: 'browser', description: 'the UI in Chromium', tools: ['chromium'], cores: 1 },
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
 *
 * @param isRelease selects among the files of `npm run test:release`, and not among the others
 */
export function selectSuites(
  words: readonly string[],
  isRelease: boolean = IS_RELEASE,
): {
  readonly selections: readonly Selection[]
  readonly unmatched: readonly string[]
} {
  const cwd = join(import.meta.dirname, '..')
  const paths = globSync('test/system/**/*.test.ts', {
    cwd,
    exclude: [`${INSIDE_GUEST}/**`],
  }).filter((path) => RELEASE_FILES.includes(path) === isRelease)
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
