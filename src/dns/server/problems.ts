/** What an operator has to know of `navstar-dns`. */
import { type Clock, untilTick } from '../../base/clock.ts'
import type { Log } from '../../base/log.ts'
import type { ServerStatus } from './control.ts'

const LOOK_MS = 10_000

/** Which names are not answered, or where. */
export function problemsOf({ listeners, forwarder }: ServerStatus): readonly string[] {
  const failed = listeners.filter(({ state }) => state === 'failed')
  const absent = listeners.filter(({ state }) => state === 'absent')
  const { servers } = forwarder
  const isCutOff = servers.length > 0 && servers.every(({ last }) => last === 'silent')
  return [
    ...[...Map.groupBy(failed, ({ error }) => error)].map(
      ([error, those]) => `not answered at ${addressesOf(those)}: ${error}`,
    ),
    // One family may be missing; all mean that nobody is answered.
    ...(absent.length > 0 && absent.length === listeners.length
      ? [`not answered: this host does not have ${addressesOf(absent)}`]
      : []),
    ...(isCutOff ? [`no answer for names of others from ${addressesOf(servers)}`] : []),
  ]
}

function addressesOf(those: readonly { readonly address: string }[]): string {
  return those.map(({ address }) => address).join(', ')
}

/** Logs problems as they come and go, until the signal aborts. */
export async function tellProblems(
  look: () => Promise<{ readonly problems: readonly string[] }>,
  {
    clock,
    log,
    signal,
  }: { readonly clock: Clock; readonly log: Log; readonly signal: AbortSignal },
): Promise<void> {
  let told: readonly string[] = []
  for (;;) {
    const { problems } = await look()
    for (const problem of problems) if (!told.includes(problem)) log.warn(`names: ${problem}`)
    if (told.length > 0 && problems.length === 0) log.info('names are answered again')
    told = problems
    await untilTick(clock, LOOK_MS, signal)
  }
}
