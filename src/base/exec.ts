import { spawn } from 'node:child_process'

/** The directories in which systemd looks for a program. */
export const PROGRAM_DIRECTORIES: readonly string[] = [
  '/usr/local/sbin',
  '/usr/local/bin',
  '/usr/sbin',
  '/usr/bin',
]

/** The command is not installed or permitted, or it ran and failed. A lack of memory is not included. */
export const COMMAND_FAILED = ['ENOENT', 'EACCES', 'EXIT_STATUS'] as const

/**
 * Runs a command until it exits and returns its standard output.
 *
 * @throws Error `EXIT_STATUS` with the exit code and standard error, if the exit code is not 0
 */
export async function execCommand(
  command: string,
  args: readonly string[],
  input = '',
): Promise<string> {
  const child = spawn(command, [...args], { stdio: 'pipe' })
  const { promise, resolve, reject } = Promise.withResolvers<number>()
  let output = ''
  let stderr = ''
  child.stdout.on('data', (chunk: Buffer) => (output += chunk.toString()))
  child.stderr.on('data', (chunk: Buffer) => (stderr += chunk.toString()))
  child.once('error', reject)
  child.once('close', (code) => resolve(code ?? 1))
  child.stdin.on('error', () => undefined) // The exit code is more informative than EPIPE.
  child.stdin.end(input)
  const code = await promise
  if (code === 0) return output
  const message = `${[command, ...args].join(' ')}: exit ${code}: ${stderr.trim()}`
  throw Object.assign(new Error(message), { code: 'EXIT_STATUS' })
}

/** The type of {@link execCommand}. Tests substitute a function that enters a network namespace. */
export type ExecCommand = typeof execCommand
