/** Runs the load generator, with client and server pinned to different cores. */
import type { ChildProcess } from 'node:child_process'
import { availableParallelism } from 'node:os'
import { fileURLToPath } from 'node:url'
import { execCommand } from '../src/base/exec.ts'
import { collectOutput, firstLine, spawnOnHost } from '../testbed/host/host-process.ts'
import type { HostSandbox } from '../testbed/sandbox/layout.ts'

const ROOT = fileURLToPath(new URL('..', import.meta.url))
export const PROGRAM: string = `${ROOT}target/release/navstar-load`

/** The result of one run of the load generator. */
export interface LoadResult {
  readonly count: number
  readonly bytes: number
  readonly errors: number
  readonly seconds: number
  readonly p50Us: number
  readonly p99Us: number
}

/**
 * A workload. `crr` is connect, request, response, close. `connect` is the same but times only the
 * connect. `rr` sends requests on open connections.
 */
export interface Load {
  readonly mode: 'crr' | 'connect' | 'rr' | 'bulk'
  /** E.g. `10.0.0.1:80`. */
  readonly target: string
  readonly clients: number
  readonly seconds: number
}

/** Builds the load generator if it is out of date. */
export async function buildLoad(): Promise<void> {
  const manifest = `${ROOT}Cargo.toml`
  const args = ['build', '--release', '--locked', '--quiet', '--package', 'navstar-load']
  await execCommand('cargo', [...args, '--manifest-path', manifest])
}

/** Starts a server on the ports, which runs until it is killed or its standard input closes. */
export async function serve(host: HostSandbox, ports: readonly number[]): Promise<ChildProcess> {
  const child = spawnOnHost(host, [...onCore(1), PROGRAM, 'serve', ...ports.map(String)])
  await firstLine(child, 'ready')
  return child
}

/** Starts a server that handles connections sequentially and delays each response. */
export async function serveSlowly(
  host: HostSandbox,
  port: number,
  microseconds: number,
): Promise<void> {
  const words = ['serve-slowly', String(microseconds), String(port)]
  await firstLine(spawnOnHost(host, [...onCore(1), PROGRAM, ...words]), 'ready')
}

export async function runLoad(host: HostSandbox, load: Load): Promise<LoadResult> {
  const { mode, target, clients, seconds } = load
  const words = [mode, target, String(clients), String(seconds)]
  const limit = ['timeout', '-s', 'KILL', String(seconds + 30)]
  const child = spawnOnHost(host, [...limit, ...onCore(0), PROGRAM, ...words])
  return JSON.parse(await collectOutput(child)) as LoadResult
}

/**
 * Starts a process that is both client and server, in the cgroup of the client's host. For each line
 * of its input, it prints the CPU time per exchange.
 *
 * @param ends the client with the address to which it connects, and the server with its listen address
 */
export function startCostMeter(
  host: HostSandbox,
  ends: readonly { readonly namespace: string; readonly address: string }[],
): ChildProcess {
  const words = ends.flatMap(({ namespace, address }) => [`/run/netns/${namespace}`, address])
  return spawnOnHost(host, [...onCore(0), PROGRAM, 'cost', ...words])
}

function onCore(core: number): string[] {
  return ['taskset', '-c', String(core % availableParallelism())]
}
