/** Starts processes on a simulated host, that is, in its cgroup and one of its namespaces. */
import { type ChildProcess, type StdioOptions, spawn } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import type { LoadReport } from '../load/load-report.ts'
import type { HostSandbox } from '../sandbox/layout.ts'
import { SupervisedProcess } from './supervised-process.ts'

export interface HostProcessOptions {
  /** The name of the network namespace. Defaults to the host's. */
  readonly namespace?: string
  /** A client sees the host's resolv.conf, but not the cgroup and BPF file systems. */
  readonly isClient?: boolean
  /** `capture` pipes the standard error too; `ipc` does the same and adds a message channel. */
  readonly stdio?: 'pipe' | 'ignore' | 'inherit' | 'capture' | 'ipc'
  /** A file descriptor for standard error, overriding the choice that `stdio` implies. */
  readonly stderrFd?: number
}

/**
 * Spawns a command on the host. The process joins the cgroup before it enters the namespace,
 * because `ip netns exec` hides the cgroup file system.
 */
export function spawnOnHost(
  host: HostSandbox,
  command: readonly string[],
  {
    namespace = host.namespace,
    isClient = false,
    stdio = 'pipe',
    stderrFd,
  }: HostProcessOptions = {},
): ChildProcess {
  const enter = isClient
    ? ['ip', 'netns', 'exec', namespace]
    : ['nsenter', `--net=/run/netns/${namespace}`]
  const join = `echo $$ > ${host.cgroup}/cgroup.procs && exec "$@"`
  const streams: Record<typeof stdio, StdioOptions> = {
    pipe: ['pipe', 'pipe', stderrFd ?? 'inherit'],
    ignore: ['ignore', 'ignore', stderrFd ?? 'ignore'],
    inherit: ['ignore', 'inherit', stderrFd ?? 'inherit'],
    capture: ['pipe', 'pipe', 'pipe'],
    ipc: ['ignore', 'pipe', 'pipe', 'ipc'],
  }
  return spawn('sh', ['-c', join, 'sh', ...enter, ...command], { stdio: streams[stdio] })
}

/** Starts an HTTP server that answers with its name, and waits until it listens. */
export async function startBackendProcess(
  host: HostSandbox,
  namespace: string,
  { name, port }: { readonly name: string; readonly port: number },
): Promise<SupervisedProcess> {
  const program = testbedCommand('host/backend-main.ts', '--port', String(port), '--name', name)
  const child = spawnOnHost(host, program, { namespace, stdio: 'capture' })
  const backend = new SupervisedProcess(`backend ${name}`, child, { cgroup: host.cgroup })
  await backend.waitForOutput(/^ready/m)
  return backend
}

/** Returns the command line for a script in `testbed/`, e.g. `load/load-main.ts`. */
export function testbedCommand(file: string, ...args: string[]): string[] {
  const path = fileURLToPath(new URL(file, TESTBED_URL))
  return [process.execPath, '--disable-warning=ExperimentalWarning', path, ...args]
}

/** Quotes a command for a POSIX shell. */
export function quoteCommand(command: readonly string[]): string {
  return command.map((word) => `'${word.replaceAll("'", `'\\''`)}'`).join(' ')
}

/** Returns the command line that runs this checkout's `navstar`. */
export function navstarCommand(...args: string[]): string[] {
  return [fileURLToPath(new URL('../navstar', TESTBED_URL)), ...args]
}

const TESTBED_URL = new URL('../', import.meta.url)

/** Waits for a line of the process' output that starts with `prefix`. */
export async function firstLine(child: ChildProcess, prefix: string): Promise<string> {
  const { promise, resolve, reject } = Promise.withResolvers<string>()
  let seen = ''
  child.stdout?.on('data', (chunk: Buffer) => {
    seen += chunk.toString()
    const line = seen.split('\n').find((text) => text.startsWith(prefix))
    if (line !== undefined) resolve(line)
  })
  child.once('exit', (code) => reject(new Error(`ended with ${code} before '${prefix}': ${seen}`)))
  child.once('error', reject)
  return promise
}

/** Returns the process's standard output, or throws if its exit code is not 0. */
export async function collectOutput(child: ChildProcess): Promise<string> {
  const { promise, resolve, reject } = Promise.withResolvers<string>()
  let output = ''
  child.stdout?.on('data', (chunk: Buffer) => (output += chunk.toString()))
  child.once('error', reject)
  child.once('close', (code, signal) => {
    if (code === 0) resolve(output)
    else
      reject(
        new Error(`${child.spawnargs.slice(4).join(' ')} ended with ${code ?? signal}: ${output}`),
      )
  })
  return promise
}

/** Sends requests round-robin to the URLs, from one of the host's network namespaces. */
export async function sendRequests(
  host: HostSandbox,
  namespace: string,
  { count, urls }: { readonly count: number; readonly urls: readonly string[] },
): Promise<LoadReport> {
  const args = ['--count', String(count), ...urls.flatMap((url) => ['--url', url])]
  const program = testbedCommand('load/load-main.ts', ...args)
  const client = spawnOnHost(host, program, { namespace, isClient: true })
  return JSON.parse(await collectOutput(client)) as LoadReport
}
