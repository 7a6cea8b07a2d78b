/**
 * The revocation list names the nodes that may no longer be members, although they have the cluster
 * key and a certificate. It is a text file next to the key file, with one node id per line, and
 * operators distribute both files in the same way.
 */
import { join } from 'node:path'
import { pollUntil, sleepUntilNextPeriod } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { NavstarError } from '../../base/errors.ts'
import { createChangeDetector, readOptionalFile, replaceFile } from '../../base/files.ts'
import { Table } from '../../base/table.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'

const POLL_MS = 2000
/** The copy of the list in the state directory. It applies if the list is unreadable at startup. */
const SAVED_FILE = 'revoked-nodes'

/** The revoked nodes, and the error that prevents reading the current list, if there is one. */
export interface RevocationList {
  readonly nodes: Table<NodeId, true>
  problem: NavstarError | undefined
}

/** Returns the path of the revocation list that belongs to a key file. */
export function revocationListPathOf(keyFile: string): string {
  return `${keyFile}.revoked`
}

/** Adds a node to the revocation list of a key file. Running daemons apply it within seconds. */
export async function revokeNode(keyFile: string, node: NodeId): Promise<void> {
  const path = revocationListPathOf(keyFile)
  const lines = splitLines((await readOptionalFile(path)) ?? '')
  await replaceFile(path, `${[...new Set([...lines, node])].join('\n')}\n`)
}

/**
 * Reads the revocation list, and rereads it after each change until shutdown. A missing or
 * unreadable file lifts no revocation, and an invalid line does not affect the other lines.
 */
export async function watchRevocationList(
  {
    clock,
    log,
    health,
    scope,
    state,
  }: Pick<DaemonContext, 'clock' | 'log' | 'health' | 'scope' | 'state'>,
  { keyFile, stateDirectory }: { keyFile?: string | undefined; stateDirectory: string },
): Promise<RevocationList> {
  const revoked: RevocationList = { nodes: new Table(), problem: undefined }
  if (keyFile === undefined) return revoked
  const path = revocationListPathOf(keyFile)
  let loadedText: string | undefined
  const savedPath = join(stateDirectory, SAVED_FILE)
  let savedText = await readOptionalFile(savedPath).catch(() => undefined)
  const read = async (): Promise<string | undefined> => {
    try {
      const text = await readOptionalFile(path)
      revoked.problem = undefined
      return text
    } catch (cause) {
      if (!revoked.problem) log.error('failed to read the revocation list', { path, error: cause })
      const attempt = `read ${path}`
      revoked.problem = new NavstarError('GOSSIP_REVOCATIONS_UNREADABLE', { attempt, cause })
      return savedText
    }
  }
  const load = async (): Promise<void> => {
    const text = await read()
    const current = text ?? loadedText ?? ''
    if (current !== (savedText ?? '')) {
      savedText = current
      await state.write(SAVED_FILE, () => replaceFile(savedPath, current))
    }
    if (text === undefined || text === loadedText) return
    loadedText = text
    const lines = splitLines(text).filter((line) => !line.startsWith('#'))
    const nodes = lines.flatMap((line) => parseNodeId(line.toLowerCase()) ?? [])
    if (nodes.length < lines.length)
      log.error('the revocation list has lines that are not full node ids', { path })
    log.info('loaded the revocation list', { path, nodes: nodes.length })
    revoked.nodes.replace(new Map(nodes.map((node) => [node, true])))
  }
  await load()
  health.watch('CREDENTIALS_UNUSABLE', () => revoked.problem)
  scope.run(async (signal) => {
    const hasChanged = createChangeDetector(path)
    while (!signal.aborted) {
      if (revoked.problem) await sleepUntilNextPeriod(clock, POLL_MS, signal)
      else await pollUntil(hasChanged, { clock, periodMs: POLL_MS, signal })
      await load()
    }
  })
  return revoked
}

function splitLines(text: string): string[] {
  return text.split('\n').flatMap((line) => line.trim() || [])
}
