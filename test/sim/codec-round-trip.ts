/** Passes simulated messages through the real codec. */

import { decodeMessages, encodeMessages, messageSize } from '../../src/gossip/wire/codec.ts'
import type { Message } from '../../src/gossip/wire/messages.ts'
import { Violation } from './violation.ts'

/**
 * Encodes and decodes messages, and returns them as the receiver would see them.
 *
 * @param isHonest if true, every message must survive the round trip
 */
export function roundTrip(messages: readonly Message[], isHonest: boolean): readonly Message[] {
  if (!isHonest) return messages.flatMap(carryLie)
  const bytes = encodeMessages(messages)
  const sizeBytes = messages.reduce((sum, message) => sum + messageSize(message), 0)
  if (bytes.length !== sizeBytes) {
    throw new Violation('bytes', `${messages.map(({ kind }) => kind)}: size is not what is written`)
  }
  const read = decodeMessages(bytes)
  if (read.unreadable > 0 || read.messages.length !== messages.length) {
    throw new Violation('bytes', `${messages.map(({ kind }) => kind)} cannot be read back`)
  }
  return read.messages
}

/** A tampered message may fail to encode or decode, and is then dropped. */
function carryLie(message: Message): readonly Message[] {
  try {
    return decodeMessages(encodeMessages([message])).messages
  } catch {
    return []
  }
}
