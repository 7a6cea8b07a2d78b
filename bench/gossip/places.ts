/** Names and cleans up a fleet's kernel objects and files, including those of crashed runs. */
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { findCgroupRoot } from '../../src/kernel/procfs.ts'
import { cleanUp } from '../../testbed/sandbox/cleanup.ts'
import { buildSandboxLayout, type HostSandbox, type Sandbox } from '../../testbed/sandbox/layout.ts'

const STATE_ROOT = '/run/navstar-gossip'

/** The names of one fleet's objects. They are those of a demo, with another prefix. */
export type FleetPlaces = Sandbox

/** Creates a sandbox, after removing those of runs whose process has exited. */
export async function openPlaces(): Promise<FleetPlaces> {
  const cgroupRoot = await findCgroupRoot()
  if (cgroupRoot === undefined) throw new Error('a fleet needs cgroup2 mounted')
  await sweep(cgroupRoot)
  const places = placesOf(process.pid.toString(36), cgroupRoot)
  await cleanUp(places)
  await mkdir(places.stateDirectory, { recursive: true })
  await writeFile(join(places.stateDirectory, 'owner'), (await identityOf(process.pid)) ?? '')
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

async function sweep(cgroupRoot: string): Promise<void> {
  for (const id of await readdir(STATE_ROOT).catch(() => [])) {
    const owner = await readFile(join(STATE_ROOT, id, 'owner'), 'utf8').catch(() => '')
    if (owner === '' || owner !== (await identityOf(Number.parseInt(owner, 10))))
      await cleanUp(placesOf(id, cgroupRoot))
  }
}

/**
 * Returns the pid and start time, since a pid alone may be reused. Returns undefined if the process
 * has exited, even if it is still a zombie. **Source:** proc(5)
 */
async function identityOf(pid: number): Promise<string | undefined> {
  const text = await readFile(`/proc/${pid}/stat`, 'utf8').catch(() => '')
  const fields = text.slice(text.lastIndexOf(')') + 2).split(' ')
  return text === '' || fields[0] === 'Z' ? undefined : `${pid} ${fields[19]}`
}

function placesOf(id: string, cgroupRoot: string): FleetPlaces {
  const stateDirectory = join(STATE_ROOT, id)
  const namespacePrefix = `nsg-${id}-`
  const cgroup = join(cgroupRoot, `navstar-gossip-${id}`)
  const pinDirectory = join(stateDirectory, 'bpf') // nothing is pinned
  return buildSandboxLayout({ id, stateDirectory, namespacePrefix, cgroup, pinDirectory }, '.sh')
}
