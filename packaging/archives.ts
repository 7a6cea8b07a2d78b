/**
 * Packs a release tree as `.deb`, `.rpm` and tarball.
 *
 * **Source:** nfpm's documentation, "Configuration"
 */
import { basename, dirname, join } from 'node:path'
import { execCommand } from '../src/base/exec.ts'
import { CHECKOUT } from './tree.ts'

/** Installed by `dev/tools.ts`. */
const NFPM = join(CHECKOUT, '.build/nfpm/bin/nfpm')

export interface Release {
  readonly tree: string
  readonly version: string
  /** The Debian architecture: `amd64` or `arm64`. */
  readonly architecture: string
  /** The modification time of all files, e.g. `2026-01-31T12:00:00Z`. */
  readonly time: string
}

/** Writes a `.deb` or an `.rpm` with nfpm, depending on the path's extension. */
export async function writePackage(
  path: string,
  { tree, version, architecture, time }: Release,
  compression: 'xz' | 'none' = 'xz',
): Promise<void> {
  const script = (name: string) => join(CHECKOUT, 'packaging/scripts', name)
  const description = {
    name: 'navstar',
    version,
    version_schema: 'none',
    arch: architecture,
    mtime: time,
    maintainer: 'The navstar authors',
    license: 'Apache-2.0',
    section: 'net',
    description: 'Virtual IPs, container networks and DNS for every node of a cluster',
    contents: [{ src: tree, dst: '/usr/lib/navstar', type: 'tree' }],
    scripts: {
      postinstall: script('after-install'),
      preremove: script('before-remove'),
      postremove: script('after-remove'),
    },
    overrides: {
      deb: { depends: ['libc6 (>= 2.28)', 'libstdc++6', 'systemd', 'nftables (>= 1.0.2)'] },
      rpm: {
        depends: [
          'glibc >= 2.28',
          'libstdc++',
          'systemd',
          'util-linux',
          'findutils',
          'nftables >= 1.0.2',
        ],
      },
    },
    deb: { compression },
    rpm: { compression, buildhost: 'navstar' },
  }
  await execCommand(
    NFPM,
    ['package', '--config', '-', '--target', path],
    JSON.stringify(description),
  )
}

/** Writes a `.tar.xz` with the tree as its only top-level directory. */
export async function writeTarball(path: string, { tree, time }: Release): Promise<void> {
  await execCommand('tar', [
    ...['--create', `--file=${path}`, '--use-compress-program=xz --threads=1'],
    ...['--sort=name', `--mtime=${time}`, '--owner=0', '--group=0', '--numeric-owner'],
    ...[`--directory=${dirname(tree)}`, basename(tree)],
  ])
}
