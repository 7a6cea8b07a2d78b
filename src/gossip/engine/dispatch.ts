/** Brings each message to the part that it is for. */
import type { EngineInput } from './effects.ts'
import type { Message } from './messages.ts'
import type { EngineParts } from './parts.ts'

/** Handles one message of a peer. */
export function dispatch(
  parts: EngineParts,
  { from, endpoint }: Extract<EngineInput, { kind: 'received' }>,
  message: Message,
): void {
  const { prober, relay, spread, sync, intake, joining, members, hints, evictions } = parts
  switch (message.kind) {
    case 'ping':
      prober.onPing(from, endpoint, message)
      sync.onDigest(from, message.digest)
      parts.schedule.onHeard(from, message)
      break
    case 'ack':
      prober.onAck(from, message)
      relay.onAck(from, message)
      sync.onDigest(from, message.digest)
      parts.schedule.onHeard(from, message)
      break
    case 'ping-request':
      relay.onRequest(from, message)
      break
    case 'ping-report':
      prober.onReport(from, message)
      break
    case 'announcement':
      intake.onAnnouncement(from, message)
      break
    case 'accusation':
      intake.onAccusation(from, message)
      break
    case 'delta':
      spread.onDelta(from, message)
      break
    case 'have':
      spread.onHave(from, message)
      break
    case 'want':
      spread.onWant(from, message)
      break
    case 'want-members':
      members.onWant(from, message, { node: from, endpoint })
      break
    case 'copy-of':
      members.onCopyOf(message, { node: from, endpoint })
      break
    case 'prune':
      spread.onPrune(from)
      break
    case 'sync-open':
      sync.onOpen(from, message)
      break
    case 'sync-ranges':
      sync.onRanges(from, message)
      break
    case 'sync-rows':
      sync.onRows(from, message)
      break
    case 'sync-end':
      joining.onSynced()
      break
    case 'join':
      joining.onJoin(from, message.announcement)
      break
    case 'welcome':
      joining.onWelcome(from, message)
      break
    case 'hint':
      hints.onHint(from)
      break
    case 'agent-gone':
      hints.onAgentGone(from, message)
      break
    case 'question':
    case 'answer':
      break
    case 'eviction':
      evictions.onEviction(from, message)
      break
  }
}
