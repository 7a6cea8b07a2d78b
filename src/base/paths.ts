/**
 * The locations of navstar's own files, in a source checkout or in a package (`packaging/tree.ts`).
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'

/** True if navstar runs from a release package, whose sources are bundled into `lib/*.js`. */
export const IS_PACKAGED: boolean = import.meta.filename.endsWith('.js')

const ROOT = join(import.meta.dirname, IS_PACKAGED ? '..' : '../..')

/** The native Node.js addon. */
export const ADDON_PATH: string = join(ROOT, IS_PACKAGED ? 'lib' : 'native/addon', 'navstar.node')

/** The `navstar-dns` executable. */
export const DNS_SERVER_PATH: string = join(ROOT, IS_PACKAGED ? 'bin' : 'native/dns', 'navstar-dns')

/** The static files of the web UI. */
export const UI_DIRECTORY: string = join(ROOT, IS_PACKAGED ? 'ui' : '.build/ui')

/** The OpenAPI document, which `dev/write-docs.ts` generates. */
export const OPENAPI_PATH: string = join(ROOT, 'docs/reference/openapi.json')

/** The symlink that points to the active navstar release. An upgrade switches it to the new one. */
export const RELEASE_LINK = '/opt/navstar/current'

/** The `navstar-cni` executable. In a package, this path stays valid across upgrades. */
export const CNI_PLUGIN_PATH: string = IS_PACKAGED
  ? join(RELEASE_LINK, 'bin/navstar-cni')
  : join(ROOT, 'native/cni/navstar-cni')

/** navstar's version, e.g. `0.3.0` in a source checkout or `0.3.0+412.ge2a6d53` in a package. */
export const VERSION: string = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')).version
