import { join } from 'node:path'
import { findCgroupRoot } from '../../src/kernel/procfs.ts'
import { cleanUp, createOwnedDirectory, sweep } from '../../testbed/sandbox/cleanup.ts'
import { buildSandboxLayout, type HostSandbox, type Sandbox } from '../../testbed/sandbox/layout.ts'

const STATE_ROOT = '/run/navstar-gossip'

/** The names of one fleet's objects. They are those of a demo, with another prefix. */
export type FleetPlaces = Sandbox

/** Creates a sandbox, after removing those of runs whose process has exited. */
export async function openPlaces(): Promise<FleetPlaces> {
  const cgroupRoot = await findCgroupRoot()
  if (cgroupRoot === undefined) throw new Error('a fleet needs cgroup2 mounted')
  await sweep(STATE_ROOT, (id) => placesOf(id, cgroupRoot))
  const places = placesOf(process.pid.toString(36), cgroupRoot)
  await cleanUp(places)
  await createOwnedDirectory(places.stateDirectory)
  return places
}

/** Runs `work` in a new sandbox and always removes it afterwards. */
export async function inFleetPlaces<T>(work: (places: FleetPlaces) => Promise<T>): Promise<T> {
  const places = await openPlaces()
  let cleaning: Promise<void> | undefined
  const clean = () => {
    cleaning ??= cleanUp(places)
    return cleaning
  }
  const restores = SIGNALS.map((signal) => takeOver(signal, clean))
  try {
    return await work(places)
  } finally {
    await clean()
    for (const restore of restores) restore()
  }
}

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const

/** Runs `act` on a signal before the previous listeners, which end the process. */
function takeOver(signal: NodeJS.Signals, act: () => Promise<void>): () => void {
  const earlier = process.listeners(signal)
  process.removeAllListeners(signal)
  const restore = () => {
    process.removeAllListeners(signal)
    for (const listener of earlier) process.on(signal, listener)
  }
  process.once(signal, () => {
    void act().finally(() => {
      restore()
      process.kill(process.pid, signal)
    })
  })
  return restore
}

/** Returns the names of one node's objects. Nodes are numbered from 1. */
export function nodePlaces(places: FleetPlaces, number: number): HostSandbox {
  return places.host(`n${number}`)
}

function placesOf(id: string, cgroupRoot: string): FleetPlaces {
  const stateDirectory = join(STATE_ROOT, id)
  const namespacePrefix = `nsg-${id}-`
  const cgroup = join(cgroupRoot, `navstar-gossip-${id}`)
  const pinDirectory = join(stateDirectory, 'bpf') // nothing is pinned
  return buildSandboxLayout({ id, stateDirectory, namespacePrefix, cgroup, pinDirectory }, '.sh')
}
