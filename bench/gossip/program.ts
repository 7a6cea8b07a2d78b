/** The gossip implementations that a fleet can run: navstar and memberlist. */
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { execCommand } from '../../src/base/exec.ts'
import { createClusterKey, formatKeyFile } from '../../src/gossip/identity/keyring.ts'
import { addressOf } from './network.ts'
import type { FleetPlaces } from './places.ts'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))
const MEMBERLIST_SOURCE = join(ROOT, 'bench/memberlist')
const MEMBERLIST = join(ROOT, 'target/bench/navstar-memberlist')

/** A program that implements the commands and events of `program-event.ts`. */
export interface Program {
  readonly name: 'navstar' | 'memberlist'
  /** The first member state in which a node receives no new connections. */
  readonly avoided: 'suspect' | 'dead'
  /** The command line for a node. */
  command(number: number): readonly string[]
}

/** The argument of `node-main.ts`. */
export interface NodeOrder {
  readonly address: string
  /** Absent for the seed itself. */
  readonly seed?: string
  readonly clusterId: string
  readonly keyFile: string
  readonly stateDirectory: string
}

/** Returns navstar's gossip, with a fresh state directory per node and node 1 as the seed. */
export async function navstarProgram(places: FleetPlaces, label: string): Promise<Program> {
  const directory = join(places.stateDirectory, label)
  const keyFile = join(directory, 'keys')
  await mkdir(directory, { recursive: true })
  const key = createClusterKey(new Uint8Array(32).fill(7))
  await writeFile(keyFile, formatKeyFile({ keys: [key] }), { mode: 0o600 })
  const node = await compiled(fileURLToPath(new URL('node-main.ts', import.meta.url)), directory)
  return {
    name: 'navstar',
    avoided: 'suspect',
    command: (number) => {
      const order: NodeOrder = {
        address: addressOf(number),
        ...(number === 1 ? {} : { seed: addressOf(1) }),
        clusterId: `fleet-${places.id}`,
        keyFile,
        stateDirectory: join(directory, `n${number}`),
      }
      return [...node, JSON.stringify(order)]
    },
  }
}

/**
 * Compiles the program once and returns its command line. Fifty processes that each strip types
 * would start slowly and use 30 MiB more each.
 */
async function compiled(main: string, directory: string): Promise<readonly string[]> {
  const cache = `NODE_COMPILE_CACHE=${join(directory, 'compiled')}`
  const command = [cache, process.execPath, '--disable-warning=ExperimentalWarning', main]
  await execCommand('env', [...command, '{}'])
  return ['env', ...command]
}

/** Builds bench/memberlist. Returns undefined if Go or the module is unavailable. */
export async function memberlistProgram(say: (line: string) => void): Promise<Program | undefined> {
  try {
    await buildMemberlist()
  } catch (error) {
    say(`no memberlist to compare with: ${error}`)
    return undefined
  }
  return {
    name: 'memberlist',
    avoided: 'dead',
    command: (number) => [MEMBERLIST, `n${number}`, addressOf(number), addressOf(1)],
  }
}

async function buildMemberlist(): Promise<void> {
  const path = 'PATH=$PATH:/usr/local/go/bin'
  await execCommand('sh', ['-c', `cd ${MEMBERLIST_SOURCE} && ${path} go build -o ${MEMBERLIST} .`])
}
