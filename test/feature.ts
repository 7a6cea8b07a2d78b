/** Probes the host features that tests need. A skipped test names the missing feature. */

import { existsSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import type { TestContext } from 'vitest'
import { debianKernel } from '../dev/guest/debian-kernel.ts'
import { missingFor } from '../dev/guest/kinds.ts'
import { fallBack } from '../src/base/errors.ts'
import { execCommand } from '../src/base/exec.ts'
import { probeBpfFeatures } from '../src/kernel/bpf.ts'
import { openNamespace } from '../src/kernel/namespace.ts'
import { ensureBpfMount } from '../src/kernel/procfs.ts'
import { HOST_FILES } from '../testbed/lan/systemd-host.ts'

/** The real Mesos executable, installed by `dev/tools.ts`. */
export const MESOS_PROGRAM: string = join(import.meta.dirname, '../.build/mesos/mesos')

/** The real Nomad executable, installed by `dev/tools.ts`. */
export const NOMAD_PROGRAM: string = join(import.meta.dirname, '../.build/nomad/bin/nomad')

/** The real Traefik executable, installed by `dev/tools.ts`. */
export const TRAEFIK_PROGRAM: string = join(import.meta.dirname, '../.build/traefik/bin/traefik')

/** Docker, unpacked there by `dev/tools.ts`. */
export const DOCKER_PACKAGES: string = join(import.meta.dirname, '../.build/docker')

/** Docker 28 or later with Compose, and Podman, unpacked there by `dev/tools.ts`. */
export const ENGINE_PACKAGES: string = join(import.meta.dirname, '../.build/engines')

/** The folder of `prometheus` and `promtool`, unpacked there by `dev/tools.ts`. */
export const PROMETHEUS_PROGRAMS: string = join(import.meta.dirname, '../.build/prometheus/usr/bin')

/** The cgroup hierarchy for Mesos containers. Mesos supports only cgroup v1. */
export const FREEZER = '/sys/fs/cgroup/freezer'

/** A host feature that a test may require. */
export type Feature =
  | 'root'
  | 'ipv6'
  | 'ebpf'
  | 'tcx'
  | 'nftables'
  | 'ipvs'
  | 'conntrack'
  | 'zookeeper'
  | 'uml'
  | 'qemu'
  | 'loop'
  | 'chromium'
  | 'strace'
  | 'shells'
  | 'cni-plugins'
  | 'mesos'
  | 'nomad'
  | 'systemd'
  | 'docker'
  | 'engines'
  | 'prometheus'
  | 'traefik'
  | 'knot'
  | 'dnsperf'

/** Returns whether the feature is available, or a description of the missing prerequisite. */
type FeatureProbe = () => Promise<boolean | string>

const PROBES: Readonly<Record<Feature, FeatureProbe>> = {
  root: async () => process.getuid?.() === 0,
  ipv6: async () => networkInterfaces()['lo']?.some(({ address }) => address === '::1') === true,
  // A host that just booted without systemd has no BPF file system yet.
  ebpf: () =>
    ensureBpfMount().then(
      async () => (await missingForEbpf()).join(', ') || true,
      (error: Error) => `a BPF file system: ${error.message}`,
    ),
  tcx: async () => (await probeBpfFeatures()).has('tcx') || 'TCX (Linux 6.6)',
  nftables: async () => {
    const namespace = await openNamespace()
    return namespace.nftables
      .check('table inet nsv-feature { chain input { type filter hook input priority 0; }; }\n')
      .then(() => true, fallBack(false, 'NFT_FAILED'))
      .finally(() => namespace.close())
  },
  ipvs: async () => {
    const namespace = await openNamespace()
    const version = await namespace.ipvs.version()
    namespace.close()
    return version !== undefined
  },
  conntrack: async () => existsSync('/usr/sbin/conntrack'),
  zookeeper: async () => ['/usr/bin/java', '/usr/share/java/zookeeper.jar'].every(existsSync),
  loop: async () => ['/dev/loop-control', '/sbin/mkfs.ext4'].every(existsSync),
  chromium: async () => existsSync('/usr/bin/chromium'),
  strace: async () => existsSync('/usr/bin/strace'),
  shells: async () =>
    ['tmux', 'zsh', 'fish', 'man'].filter((name) => !existsSync(`/usr/bin/${name}`)).join(', ') ||
    true,
  'cni-plugins': async () => ['/usr/lib/cni/bridge', '/usr/sbin/iptables'].every(existsSync),
  mesos: async () =>
    [MESOS_PROGRAM, FREEZER].filter((path) => !existsSync(path)).join(' and ') || true,
  nomad: async () => existsSync(NOMAD_PROGRAM) || NOMAD_PROGRAM,
  traefik: async () => existsSync(TRAEFIK_PROGRAM) || TRAEFIK_PROGRAM,
  systemd: async () => existsSync(HOST_FILES) || HOST_FILES,
  prometheus: async () => existsSync(PROMETHEUS_PROGRAMS) || PROMETHEUS_PROGRAMS,
  docker: async () =>
    [DOCKER_PACKAGES, '/usr/sbin/iptables'].filter((path) => !existsSync(path)).join(' and ') ||
    true,
  // That Docker comes from a newer Debian suite, so it may need a newer C library than this machine's.
  engines: () =>
    Promise.all(
      ['sbin/dockerd', 'bin/containerd', 'bin/docker'].map((path) =>
        execCommand(join(ENGINE_PACKAGES, 'docker/usr', path), ['--version']),
      ),
    ).then(
      () => true,
      (error: Error) => `Docker 28 or later: ${error.message}`,
    ),
  knot: async () => existsSync('/usr/sbin/knotd'),
  dnsperf: async () => existsSync('/usr/bin/dnsperf'),
  uml: async () => missingFor('uml').join(', ') || true,
  qemu: async () =>
    missingFor('qemu').join(', ') ||
    (await debianKernel().then(
      () => true,
      (error: Error) => `a kernel: ${error.message}`,
    )),
}

async function missingForEbpf(): Promise<string[]> {
  const features = await probeBpfFeatures()
  return ['cgroup_link', 'bpf_file_system', 'cgroup2'].filter((name) => !features.has(name))
}

const tried = new Map<Feature, ReturnType<FeatureProbe>>()

/**
 * Skips the test if the host lacks a feature, or fails it if the feature is listed in
 * `REQUIRE_FEATURES` (comma-separated, e.g. `root,ebpf,nftables`).
 *
 * Call it at the start of the test: `await requireFeature(ctx, 'root')`.
 */
export async function requireFeature(ctx: TestContext, feature: Feature): Promise<void> {
  const required = (process.env['REQUIRE_FEATURES'] ?? '').split(',').filter(Boolean)
  const unknown = required.filter((name) => !(name in PROBES))
  if (unknown.length > 0) throw new Error(`REQUIRE_FEATURES: no feature is called ${unknown}`)
  const probe = tried.get(feature) ?? PROBES[feature]()
  tried.set(feature, probe)
  const answer = await probe
  if (answer === true) return
  const lack = answer === false ? feature : `${feature}, which lacks ${answer}`
  if (required.includes(feature)) throw new Error(`REQUIRE_FEATURES asks for ${lack}`)
  ctx.skip(`reason: needs ${lack}`)
}
