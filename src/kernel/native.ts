/** Loads the native addon on first use, so that commands without kernel access work without it. */
import { createRequire } from 'node:module'
import { NavstarError } from '../base/errors.ts'
import { ADDON_PATH } from '../base/paths.ts'

/** The addon's classes and functions, as `native/addon/native.d.ts` declares them. */
export type NativeAddon = typeof import('../../native/addon/native.d.ts')

let loaded: NativeAddon | undefined

/** Loads the native addon once and returns it. @throws NavstarError `NATIVE_MISSING` */
export function loadAddon(): NativeAddon {
  if (loaded !== undefined) return loaded
  try {
    loaded = createRequire(import.meta.url)(ADDON_PATH) as NativeAddon
    return loaded
  } catch (cause) {
    throw new NavstarError('NATIVE_MISSING', { attempt: `load ${ADDON_PATH}`, cause })
  }
}
