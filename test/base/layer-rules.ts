import { posix } from 'node:path'

/** The layer of each folder of `src/`. A folder that is not listed is a violation. */
const LAYERS: Readonly<Record<string, number>> = {
  model: 0,
  base: 1,
  kernel: 2,
  zookeeper: 2,
  cluster: 2,
  host: 3,
  discovery: 3,
  gossip: 3,
  l4lb: 3,
  overlay: 3,
  dns: 3,
  cni: 3,
  ingress: 3,
  firewall: 3,
  monitor: 3,
  connect: 3,
  migration: 3,
  catalog: 3,
  reaper: 3,
  config: 4,
  api: 5,
  daemon: 6,
  doctor: 6,
  cli: 7,
}

const COMPONENT_LAYER = 3

const FORBIDDEN_NAME = /(^|-)(utils?|helpers?|common|managers?|misc)(-|\.|$)/

/** Sources by path below `src/`, e.g. `dns/dns.ts`. */
export type Sources = ReadonlyMap<string, string>

/** Checks all layout rules and returns one message per violation. */
export function layoutViolations(sources: Sources): readonly string[] {
  const ofFiles = [...sources].flatMap(([path, text]) => [
    ...pathViolations(path),
    ...importsOf(text).flatMap((specifier) => importViolations(path, specifier)),
  ])
  return [...ofFiles, ...importCycles(sources)]
}

/**
 * Finds cycles by a depth-first search. Type imports count: they also tie files together for a
 * reader.
 */
function importCycles(sources: Sources): readonly string[] {
  const cycles: string[] = []
  const finished = new Set<string>()
  const visit = (path: string, importers: readonly string[]): void => {
    if (finished.has(path)) return
    if (importers.includes(path)) {
      cycles.push(
        `import cycle: ${[...importers.slice(importers.indexOf(path)), path].join(' → ')}`,
      )
      return
    }
    for (const specifier of new Set(importsOf(sources.get(path) ?? ''))) {
      const target = posix.join(posix.dirname(path), specifier)
      if (specifier.startsWith('.') && sources.has(target)) visit(target, [...importers, path])
    }
    finished.add(path)
  }
  for (const path of sources.keys()) visit(path, [])
  return cycles
}

/** The module specifiers that a source imports or re-exports, types included. */
export function importsOf(text: string): readonly string[] {
  const code = text.replaceAll(/\/\*[\s\S]*?\*\//g, '').replaceAll(/^\s*\/\/.*$/gm, '')
  const statements = /^\s*(?:import|export)\b(?:[^'"`;]*?\bfrom)?\s*['"]([^'"]+)['"]/gm
  const calls = /\bimport\(\s*['"`]([^'"`]+)['"`]/g
  return [...code.matchAll(statements), ...code.matchAll(calls)].map((match) => match[1] ?? '')
}

function pathViolations(path: string): readonly string[] {
  const [folder = '', ...rest] = path.split('/')
  if (rest.length === 0) return [`${path}: a file must be in a folder of src`]
  const badNames = path.split('/').filter((name) => FORBIDDEN_NAME.test(name))
  return [
    ...(Object.hasOwn(LAYERS, folder) ? [] : [`${path}: folder ${folder} has no layer`]),
    ...badNames.map((name) => `${path}: the name ${name} says nothing`),
  ]
}

function importViolations(path: string, specifier: string): readonly string[] {
  const from = folderOf(path)
  if (!specifier.startsWith('.')) {
    const isNode = specifier.startsWith('node:')
    return from === 'model' && isNode ? [`${path}: model imports ${specifier}`] : []
  }
  const target = posix.normalize(posix.join(posix.dirname(path), specifier))
  if (target.startsWith('../')) return outsideViolations(path, target)
  const to = folderOf(target)
  if (from === to) return []
  return [...directionViolations(path, target), ...innerFileViolations(path, target)]
}

/** Only `kernel` may import the native addon, and no source may import a test. */
function outsideViolations(path: string, target: string): readonly string[] {
  const isAllowed =
    (target.startsWith('../native/') && folderOf(path) === 'kernel') || target === '../package.json'
  return isAllowed ? [] : [`${path}: imports ${target} from outside of src`]
}

function directionViolations(path: string, target: string): readonly string[] {
  const [from, to] = [folderOf(path), folderOf(target)]
  const [fromLayer, toLayer] = [LAYERS[from], LAYERS[to]]
  if (fromLayer === undefined || toLayer === undefined || toLayer < fromLayer) return []
  if (toLayer > fromLayer) return [`${path}: ${from} imports upward from ${to}`]
  return [`${path}: ${from} imports sideways from ${to}`]
}

function innerFileViolations(path: string, target: string): readonly string[] {
  const to = folderOf(target)
  if (LAYERS[to] !== COMPONENT_LAYER) return []
  const entries = [`${to}/${to}.ts`, `${to}/config.ts`, `${to}/metrics.ts`]
  return entries.includes(target) ? [] : [`${path}: imports the inner file ${target}`]
}

function folderOf(path: string): string {
  return path.split('/')[0] ?? ''
}
