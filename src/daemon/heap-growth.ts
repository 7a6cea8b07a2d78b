/**
 * Sets how far the JavaScript heap may grow between two full garbage collections. V8's default, up
 * to four times the live data, would take more than a gigabyte in a large cluster. A small fixed
 * factor would instead double the CPU time of joining that cluster. The factor therefore starts
 * high and shrinks as the heap approaches a soft limit. A larger cluster can still exceed that limit.
 */
import { constants, type PerformanceEntry, PerformanceObserver } from 'node:perf_hooks'
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import type { Scope } from '../base/scope.ts'
import { trimCHeap } from '../kernel/memory.ts'

/** The launcher's `--initial-old-space-size`. */
const INITIAL_OLD_SPACE_BYTES = 128 * 2 ** 20
const SOFT_LIMIT_BYTES = 224 * 2 ** 20
/**
 * With less room than the size of the young generation, V8 starts the next collection as soon as
 * one has ended. The launcher script sets a lower value for the bulk load of saved records.
 */
const MIN_GROWTH_PERCENT = 10
const MAX_GROWTH_PERCENT = 60

/** Returns the allowed growth of a heap with this much live data, in percent. */
export function computeHeapGrowthPercent(liveBytes: number): number {
  const percent = Math.round((100 * (SOFT_LIMIT_BYTES - liveBytes)) / liveBytes)
  return Math.max(MIN_GROWTH_PERCENT, Math.min(MAX_GROWTH_PERCENT, percent))
}

/**
 * Adjusts the heap's growth after each full garbage collection, until `scope` closes. It also
 * releases the native memory that the collection has freed, such as the buffers of kernel dumps.
 */
export function adjustHeapGrowth(scope: Scope): void {
  const observer = new PerformanceObserver((list) => {
    if (!list.getEntries().some(isFullCollection)) return
    const percent = computeHeapGrowthPercent(getHeapStatistics().used_heap_size)
    setFlagsFromString(`--heap-growing-percent=${percent}`)
    trimCHeap()
  })
  observer.observe({ entryTypes: ['gc'] })
  scope.defer(() => observer.disconnect())
  if (isHeapLarge()) return
  // A small heap has not been collected yet. Compact it now, with room to grow afterwards.
  setFlagsFromString(`--heap-growing-percent=${MAX_GROWTH_PERCENT}`)
  releaseStartupGarbage()
}

/**
 * Compacts the JavaScript heap and returns its free pages to the kernel. Loading the saved records
 * of a large cluster leaves about 50 MiB of such pages, which V8 keeps until the daemon is idle.
 * The function does nothing without the launcher's flag `--expose-gc`.
 */
export function releaseStartupGarbage(): void {
  globalThis.gc?.({ type: 'major', execution: 'sync', flavor: 'last-resort' })
  trimCHeap()
}

/** True if the heap has outgrown the size up to which the launcher defers full collections. */
export function isHeapLarge(): boolean {
  return getHeapStatistics().used_heap_size > INITIAL_OLD_SPACE_BYTES
}

function isFullCollection(entry: PerformanceEntry): boolean {
  const { detail } = entry as { readonly detail?: { readonly kind?: number } }
  return detail?.kind === constants.NODE_PERFORMANCE_GC_MAJOR
}
