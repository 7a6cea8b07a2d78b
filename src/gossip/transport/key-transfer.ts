/**
 * Exchanges a former cluster key for the current one, on a TLS connection of its own. Both sides prove
 * the client's key. The server then answers with its key file, provided that the last rotation lists
 * the client's node id. A holder of the old key can neither use another id nor read the answer.
 */
import { once } from 'node:events'
import type { Endpoint } from '../../model/endpoint.ts'
import type { Ip } from '../../model/ip.ts'
import type { NodeId } from '../../model/node.ts'
import {
  type ClusterKey,
  formatKeyFile,
  type KeyFile,
  type KeyRing,
  parseKeyFile,
} from '../identity/keyring.ts'
import { FrameReader, MAX_FRAME_BYTES, writeFrame } from './framing.ts'
import { identifyPeer, type TlsIdentity } from './tls.ts'

/**
 * A peer's key file, or a word: `current` if it uses the same key, `refused` if its rotation does not
 * list this node, and `unrelated` if it never had this node's key.
 */
export type KeyAnswer = KeyFile | 'current' | 'refused' | 'unrelated'

/** Returns the answer to a node that has proved `key`. */
export function answerKeyRequest(keys: KeyRing, node: NodeId, key: ClusterKey): Buffer {
  if (key === keys.current) return Buffer.from('current')
  return Buffer.from(keys.isListed(node) ? formatKeyFile(keys.file) : 'refused')
}

/** Asks the daemon at an endpoint for its keys. Returns undefined on any failure, or once `signal` aborts. */
export async function requestKeys(
  to: Endpoint,
  { identity, key, from }: { identity: TlsIdentity; key: ClusterKey; from: Ip | undefined },
  signal: AbortSignal,
): Promise<{ readonly node: NodeId; readonly answer: KeyAnswer } | undefined> {
  const socket = identity.connect(to, from)
  const close = () => socket.destroy()
  signal.addEventListener('abort', close)
  try {
    await once(socket, 'secureConnect', { signal })
    const node = identifyPeer(socket)
    if (node === undefined) return undefined
    const hello = { purpose: 'keys', port: 0, key: key.number } as const
    writeFrame(socket, identity.encodeHello(socket, 'client', hello, key))
    const frames = new FrameReader()
    let isProven = false
    for await (const chunk of socket) {
      frames.push(chunk)
      for (let frame = frames.take(MAX_FRAME_BYTES); frame; frame = frames.take(MAX_FRAME_BYTES)) {
        if (frame === 'too-large') return undefined
        if (isProven) return toAnswer(node, frame.toString())
        isProven = identity.isProven(socket, 'server', frame, key)
        if (!isProven) return { node, answer: 'unrelated' }
      }
    }
    return undefined
  } catch {
    return undefined
  } finally {
    signal.removeEventListener('abort', close)
    close()
  }
}

function toAnswer(node: NodeId, text: string) {
  const answer = text === 'current' || text === 'refused' ? text : parseKeyFile(text)
  return answer && ({ node, answer } as const)
}
