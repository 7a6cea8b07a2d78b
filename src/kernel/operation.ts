/**
 * Results and errors of kernel operations. A batch returns one {@link KernelOutcome} per
 * operation instead of throwing, so that the caller can decide which errnos are harmless. The
 * functions here convert the remaining failures into `NavstarError`.
 */
import type * as native from '../../native/addon/native.d.ts'
import { NavstarError } from '../base/errors.ts'

/** The kernel's response to one operation of a batch. */
export interface KernelOutcome {
  /** 0 on success, otherwise a positive errno such as 17. */
  readonly errno: number
  /** `OK`, or the errno's name, such as `EEXIST`. */
  readonly name: string
  /**
   * True if the kernel applied the change. If another operation of the same nftables transaction
   * failed, this is false even though `errno` is 0.
   */
  readonly applied: boolean
  /** An explanation of the error, if one is available, such as `Unknown device type`. */
  readonly message?: string
}

/** A netlink notification that kernel state has changed. */
export type KernelEvent = Readonly<native.NetlinkEvent>

/** The result that all successful kernel operations share, to avoid one allocation each. */
export const SUCCESS: KernelOutcome = Object.freeze({
  errno: 0,
  name: 'OK',
  applied: true,
})

/**
 * Returns one result per kernel operation. The native addon reports only the operations that
 * failed, so all remaining ones are filled in as successful.
 */
export function toOutcomes(
  operations: readonly unknown[],
  failures: readonly native.KernelRejection[],
): readonly KernelOutcome[] {
  const results = operations.map(() => SUCCESS)
  for (const { index, ...failure } of failures) results[index] = { ...failure, applied: false }
  return results
}

/**
 * Runs a function that reads kernel state, and converts any failure to a `NavstarError`.
 *
 * @param object names the data in the error message, for example `links`
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readKernel<T>(object: string, read: () => Promise<T>): Promise<T> {
  try {
    return await read()
  } catch (cause) {
    throw new NavstarError('KERNEL_READ_FAILED', { attempt: `read ${object}`, cause })
  }
}

/**
 * Runs a function that changes kernel state.
 *
 * @throws NavstarError `KERNEL_OPERATION_FAILED` if the function fails
 */
export async function runKernelWrite<T>(attempt: string, change: () => Promise<T>): Promise<T> {
  try {
    return await change()
  } catch (cause) {
    throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt, cause })
  }
}

/** Throws NavstarError `KERNEL_OPERATION_FAILED` for the first failed operation of a batch. */
export function assertApplied(attempt: string, results: readonly KernelOutcome[]): void {
  const failure = results.find(({ errno }) => errno !== 0)
  if (failure !== undefined) throw toKernelError(attempt, failure)
}

/** Converts a failed result into a `KERNEL_OPERATION_FAILED` error that names the errno. */
export function toKernelError(
  attempt: string,
  { name, errno, message }: KernelOutcome,
): NavstarError {
  const cause = `${name} (${errno})${message === undefined ? '' : `: ${message}`}`
  return new NavstarError('KERNEL_OPERATION_FAILED', { attempt, cause })
}

/**
 * The errors of a kernel that lacks a netfilter subsystem or one of its address families.
 *
 * **Source:** `net/netfilter/nfnetlink.c` (EINVAL for an unknown subsystem)
 */
export const NETFILTER_UNSUPPORTED = [
  'EPROTONOSUPPORT',
  'EINVAL',
  'EOPNOTSUPP',
  'EAFNOSUPPORT',
] as const
