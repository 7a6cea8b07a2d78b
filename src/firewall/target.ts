/** What the loop does in each round. */

import { readFile } from 'node:fs/promises'
import { messageOf, NavstarError } from '../base/error.ts'
import type { Log } from '../base/log.ts'
import type { Reconciled } from '../base/reconcile.ts'
import { type Run, run as runHere } from '../base/run.ts'
import type { Nftables } from '../kernel/nftables.ts'
import { type Rewriting, rewritingOf } from './foreign-table.ts'
import { type IptablesTable, readIptables, writeIptables } from './iptables.ts'
import { type NftTable, readNft, writeNft } from './nft.ts'
import { type Needs, passagesOf } from './passages.ts'

type Firewall = IptablesTable | NftTable

/** A firewall whose rules of ours are to be written anew. */
interface FirewallOperation {
  readonly table: Firewall
  readonly rewriting: Rewriting
}

interface FirewallTargetParts {
  readonly nftables: Pick<Nftables, 'generation'>
  readonly needs: () => Needs
  readonly run: Run
  readonly log: Log
}

/** The rules of ours in all firewalls of this host. */
export class FirewallTarget implements Reconciled<FirewallOperation> {
  readonly #parts: FirewallTargetParts
  #firewalls: readonly Firewall[] = []
  #generation: number | undefined
  /** Why one could not be read last. */
  #unread = ''

  constructor(parts: FirewallTargetParts) {
    this.#parts = parts
  }

  async observe(): Promise<void> {
    this.#generation = await this.#readGeneration() // before the rest: a change meanwhile is seen later
    const { firewalls, unread } = await tryFirewalls(this.#parts.run)
    this.#firewalls = firewalls
    if (unread === '' || this.#generation === undefined) return // without nf_tables half of them fail always
    this.#generation = undefined // the next audit looks again
    if (unread !== this.#unread)
      this.#parts.log.warn('a firewall cannot be read, will retry', { cause: unread })
    this.#unread = unread
  }

  plan(): readonly FirewallOperation[] {
    const needs = this.#parts.needs()
    const passages = passagesOf(needs)
    return this.#firewalls.flatMap((table) => {
      const rewriting = rewritingOf(table, passages)
      const isDue = rewriting !== undefined && (needs.isComplete || rewriting.old.length === 0)
      return isDue ? [{ table, rewriting }] : []
    })
  }

  async apply(operations: readonly FirewallOperation[]): Promise<readonly NavstarError[]> {
    const errors: NavstarError[] = []
    await Promise.all(
      operations.map((each) => rewrite(this.#parts.run, each).catch((error) => errors.push(error))),
    )
    await this.observe()
    return errors
  }

  async audit(): Promise<boolean> {
    const isSame = this.#generation === (await this.#readGeneration())
    if (!isSame || (await this.#hasLegacyTables())) await this.observe()
    return this.plan().length === 0
  }

  /** Counts all changes of nf_tables; undefined where the kernel has none. */
  #readGeneration(): Promise<number | undefined> {
    return this.#parts.nftables.generation().catch(() => undefined)
  }

  /** Those of iptables before nf_tables: nothing counts their changes. */
  async #hasLegacyTables(): Promise<boolean> {
    const names = ['/proc/net/ip_tables_names', '/proc/net/ip6_tables_names']
    const { run } = this.#parts
    // Starting a process stops the event loop for milliseconds.
    const read = (name: string) => (run === runHere ? readFile(name, 'utf8') : run('cat', [name]))
    const texts = names.map((name) => read(name).catch(() => '')) // the kernel has none
    return (await Promise.all(texts)).some((text) => text !== '')
  }
}

/** Writes our rules into one firewall. @throws NavstarError `FIREWALL_REFUSED` */
export async function rewrite(run: Run, { table, rewriting }: FirewallOperation): Promise<void> {
  try {
    if (table.syntax === 'nft') await writeNft(run, table, rewriting)
    else await writeIptables(run, table, rewriting)
  } catch (cause) {
    throw new NavstarError('FIREWALL_REFUSED', { attempt: `change ${table.name}`, cause })
  }
}

/**
 * Reads those that can be read.
 *
 * @returns also why a command that is installed failed; empty when none did
 */
export async function tryFirewalls(
  run: Run,
): Promise<{ readonly firewalls: readonly Firewall[]; readonly unread: string }> {
  let unread = ''
  const noting: Run = async (...call) => {
    try {
      return await run(...call)
    } catch (error) {
      if (!isMissing(error)) unread = messageOf(error)
      throw error
    }
  }
  const firewalls = await readFirewalls(noting).catch(() => []) // the rest is in `unread`
  return { firewalls, unread }
}

/** Reads all that forwarded packets meet. @throws Error when no command is there to ask */
export async function readFirewalls(run: Run): Promise<readonly Firewall[]> {
  const iptables = await readIptables(run)
  const read: readonly string[] = iptables
    .filter(({ command, gates }) => !command.endsWith('legacy') && gates.length > 0)
    .map(({ family }) => (family === 4 ? 'ip filter' : 'ip6 filter'))
  const others = readNft(run, (table) => read.includes(table))
  return [...iptables, ...(await others.catch((error: Error) => onlyWithout(iptables, error)))]
}

/** A command that is not installed. */
function isMissing(error: unknown): boolean {
  return error instanceof Error && 'code' in error && error.code === 'ENOENT'
}

function onlyWithout(iptables: readonly IptablesTable[], error: Error): [] {
  if (iptables.length === 0) throw error
  return []
}
