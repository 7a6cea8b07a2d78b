import { loadAddon } from './native.ts'

/**
 * Returns the free pages of the C heap to the kernel, with `malloc_trim(3)`.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export function trimCHeap(): void {
  loadAddon().trimCHeap()
}
