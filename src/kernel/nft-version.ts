/** Checks the host's `nft`, which loads navstar's rules (ADR 54). */
import { existsSync, statSync } from 'node:fs'
import { NavstarError, toNavstarError } from '../base/errors.ts'
import { execCommand, PROGRAM_DIRECTORIES } from '../base/exec.ts'
import { openNamespace } from './namespace.ts'
import { hasNftables } from './owned.ts'

const MIN_VERSION = '1.0.2'
const NFT_PATHS = PROGRAM_DIRECTORIES.map((directory) => `${directory}/nft`)

/**
 * Returns the version of `nft`, such as `1.0.6`. Returns undefined if it is unusable on a kernel
 * without nf_tables, which has no need for it.
 *
 * @throws NavstarError `NFT_FAILED` if it is missing or too old
 */
export async function requireNft(): Promise<string | undefined> {
  try {
    const [version = '0'] = /\d[\d.]*/.exec(await execCommand('nft', ['--version'])) ?? []
    if (toSortable(version) >= toSortable(MIN_VERSION)) return version
    throw new Error(`this host has version ${version}`)
  } catch (cause) {
    const { nftables, close } = await openNamespace()
    if (!(await hasNftables(nftables).finally(close))) return undefined
    throw new NavstarError('NFT_FAILED', { attempt: `find nft ${MIN_VERSION} or later`, cause })
  }
}

/** Returns a function that gives the error of {@link requireNft}. It runs a working `nft` only if the file has changed. */
export function createNftCheck(
  paths: readonly string[] = NFT_PATHS,
): () => Promise<NavstarError | undefined> {
  let working: string | undefined
  return async () => {
    const files = paths
      .filter(existsSync)
      .map((path) => [path, statSync(path).ctimeMs])
      .join()
    try {
      if (files !== working) await requireNft()
      working = files
      return undefined
    } catch (error) {
      return toNavstarError(error, 'find nft')
    }
  }
}

function toSortable(version: string): string {
  return version.replace(/\d+/g, (number) => number.padStart(4, '0'))
}
