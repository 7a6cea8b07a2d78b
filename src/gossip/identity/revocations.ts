/**
 * The revocation list names the nodes that may no longer be members, although they have the cluster
 * key and a certificate. It is a text file next to the key file, with one node id per line, and
 * operators distribute both files in the same way. The key file cannot hold the list, because the
 * previous version rejects a key file with unknown fields.
 */
import { pollUntil } from '../../base/clock.ts'
import type { DaemonContext } from '../../base/context.ts'
import { createFileChangeDetector, readOptionalFile, replaceFile } from '../../base/files.ts'
import { Table } from '../../base/table.ts'
import { type NodeId, parseNodeId } from '../../model/node.ts'

const POLL_MS = 2000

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
  { clock, log, scope }: Pick<DaemonContext, 'clock' | 'log' | 'scope'>,
  keyFile: string | undefined,
): Promise<Table<NodeId, true>> {
  const revoked = new Table<NodeId, true>()
  if (keyFile === undefined) return revoked
  const path = revocationListPathOf(keyFile)
  let loadedText: string | undefined
  const load = async (): Promise<void> => {
    const text = await readOptionalFile(path).catch((error) => {
      log.error('failed to read the revocation list', { path, error })
    })
    if (text === undefined || text === loadedText) return
    loadedText = text
    const lines = splitLines(text).filter((line) => !line.startsWith('#'))
    const nodes = lines.flatMap((line) => parseNodeId(line.toLowerCase()) ?? [])
    if (nodes.length < lines.length)
      log.error('the revocation list has lines that are not full node ids', { path })
    log.info('loaded the revocation list', { path, nodes: nodes.length })
    revoked.replace(new Map(nodes.map((node) => [node, true])))
  }
  await load()
  scope.run(async (signal) => {
    const hasChanged = createFileChangeDetector(path)
    while (!signal.aborted) {
      await pollUntil(hasChanged, { clock, periodMs: POLL_MS, signal })
      await load()
    }
  })
  return revoked
}

function splitLines(text: string): string[] {
  return text.split('\n').flatMap((line) => line.trim() || [])
}
