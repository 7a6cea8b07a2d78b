import { constants } from 'node:os'
import {
  type KernelOperationOutcome,
  SUCCESSFUL_OPERATION_RESULT,
} from '../../src/kernel/operation.ts'

/** The symbolic name of an errno, e.g. `EEXIST`. */
export type ErrnoName = keyof typeof constants.errno

/** Converts an errno, or undefined for success, to the result that the addon would return. */
export function toOperationResult(error: ErrnoName | undefined): KernelOperationOutcome {
  if (error === undefined) return SUCCESSFUL_OPERATION_RESULT
  return { errno: constants.errno[error], name: error, applied: false }
}
