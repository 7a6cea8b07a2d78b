/**
 * The one way in which commands confirm a disruptive change (ADR 38). The command prints what the
 * change would do and asks. `--yes` answers in advance. Without a terminal, nobody can be asked, so
 * the answer is no. A change that is not confirmed is an error, so the command exits with 1.
 */
import { createInterface } from 'node:readline/promises'
import { NavstarError } from '../base/errors.ts'
import { escapeControls } from '../base/text.ts'
import { type CliFlag, type ParsedArgs, requireRoot } from './command.ts'

export const YES_FLAG: CliFlag = { name: 'yes', help: 'Confirm the change without being asked' }

/** True if an operator can read a question and type the answer. */
export function canAsk(): boolean {
  const { stdin, stdout, stderr } = process
  return Boolean(stdin.isTTY && stdout.isTTY && stderr.isTTY) && !stdin.readableEnded
}

/** Returns true if `--yes` was given, or if the operator answers the question with yes. */
export async function confirm({ switches }: ParsedArgs, question: string): Promise<boolean> {
  if (switches.has('yes')) return true
  if (!canAsk()) return false
  // The terminal stays in its line mode, so Ctrl-C ends the process as it does at any other time.
  const lines = createInterface({ input: process.stdin, terminal: false })
  process.stderr.write(`${escapeControls(question)} [y/N] `)
  const { value: answer = '' } = await lines[Symbol.asyncIterator]().next()
  lines.close()
  return /^y(es)?$/i.test(answer.trim())
}

/** Asks the question, unless `--yes` was given. @throws NavstarError `NOT_CONFIRMED` */
export async function requireConsent(args: ParsedArgs, question: string): Promise<void> {
  if (!(await confirm(args, question)))
    throw new NavstarError('NOT_CONFIRMED', { attempt: 'apply the change' })
}

/**
 * Sends a request that the daemon refuses with the code `refusal` if it would interrupt traffic. The
 * refusal then becomes the question, and a confirmed request is sent with force.
 */
export async function confirmIfRefused<Result>(
  args: ParsedArgs,
  refusal: NavstarError['code'],
  send: (isForced: boolean) => Promise<Result>,
): Promise<Result> {
  try {
    return await send(args.switches.has('yes'))
  } catch (error) {
    const isRefused = error instanceof NavstarError && error.code === refusal
    if (!isRefused || args.switches.has('yes')) throw error
    if (!(await confirm(args, `${error.message}\nContinue anyway?`))) throw error
    return send(true)
  }
}

/**
 * Runs a command that can preview its changes. It prints the preview and asks, unless `--yes` was
 * given, and returns the exit code of the run that applies them.
 *
 * @param run applies the changes if `isWriting`, and otherwise only prints them
 * @throws NavstarError `NOT_CONFIRMED`, `ROOT_NEEDED`
 */
export async function previewThenApply(
  args: ParsedArgs,
  run: (isWriting: boolean) => Promise<number>,
): Promise<number> {
  if (!args.switches.has('yes')) await run(false)
  requireRoot('apply the changes')
  await requireConsent(args, 'Apply these changes?')
  return run(true)
}
