import { constants } from 'node:os'
import { type KernelOutcome, SUCCESS } from '../../src/kernel/operation.ts'

/** The symbolic name of an errno, e.g. `EEXIST`. */
export type ErrnoName = keyof typeof constants.errno

/** Converts an errno, or undefined for success, to the result that the addon would return. */
export function toOperationResult(error: ErrnoName | undefined): KernelOutcome {
  if (error === undefined) return SUCCESS
  return { errno: constants.errno[error], name: error, applied: false }
}
