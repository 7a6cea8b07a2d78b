/**
 * Firewalls of others on this host. Many drop what passes through it: Docker sets the policy of iptables' chain
 * FORWARD, firewalld and ufw refuse what nobody asked for. No table of ours can accept what another one drops, so
 * rules of ours stand in theirs, called by one rule whose comment says `navstar`. A host that drops nothing gets none.
 *
 * The host's own `iptables` and `nft` read and write them: so the tools of those firewalls can read their tables on.
 */
import type { Clock } from '../base/clock.ts'
import { NavstarError } from '../base/error.ts'
import type { Log } from '../base/log.ts'
import type { Random } from '../base/random.ts'
import { Reconciler } from '../base/reconcile.ts'
import { type Run, run as runHere } from '../base/run.ts'
import { type Namespace, openNamespace } from '../kernel/namespace.ts'
import { hasNftables, type Search } from '../kernel/owned.ts'
import { closedGates, OWN_CHAIN, rewritingOf } from './foreign-table.ts'
import { followNeeds, type NeedsSources } from './needs.ts'
import { FirewallTarget, readFirewalls, rewrite, tryFirewalls } from './target.ts'

/** What {@link startFirewall} works with. */
export interface FirewallParts extends NeedsSources {
  readonly clock: Clock
  readonly random: Random
  readonly log: Log
  /** The host's network namespace, and how commands run there; default: those of the process. */
  readonly host?: { readonly namespace: string; readonly run: Run }
}

/** Tables whose changes the kernel tells: of iptables and firewalld. Audits are for all others. */
const WATCHED = ['ip filter', 'ip6 filter', 'firewalld'] as const
const AUDIT = { minIntervalMs: 10_000, maxIntervalMs: 10_000, maxShare: 1 } as const
const BACKOFF = { baseMs: 100, maxMs: 30_000 } as const

/**
 * Starts to let overlay networks and VIPs through the firewalls of others. The rules stay when the scope ends.
 *
 * @throws NavstarError `NATIVE_MISSING`
 */
export async function startFirewall(parts: FirewallParts): Promise<void> {
  const { clock, random, scope, host } = parts
  const log = parts.log.child('firewall')
  const kernel = scope.own(await openNamespace(host?.namespace))
  const { nftables } = kernel
  const loop = new Reconciler({
    target: new FirewallTarget({ nftables, needs: () => needs(), run: host?.run ?? runHere, log }),
    ...{ clock, random, audit: AUDIT, backoff: BACKOFF },
    events: {
      onApplied: ({ operations }) => {
        for (const { table, rewriting } of operations) {
          const chains = rewriting.places.map(({ chain }) => chain)
          log.info('changed our rules in a firewall of others', { firewall: table.name, chains })
        }
      },
      onFailure: (error, failures) =>
        log.warn('a firewall may drop what VIPs need, will retry', { error, failures }),
    },
  })
  const needs = followNeeds(parts, () => loop.wake())
  kernel.watchTables(WATCHED, () => loop.refresh())
  scope.run((signal) => loop.run(signal))
}

/** A chain that drops what it does not accept. */
export interface ClosedChain {
  /** E.g. `chain FORWARD of iptables-nft`. */
  readonly name: string
  /** Whether rules of ours stand there. */
  readonly isOpened: boolean
}

/** Finds those that forwarded packets meet. @throws Error when no command is there to ask */
export async function closedChains(run: Run = runHere): Promise<readonly ClosedChain[]> {
  const firewalls = await readFirewalls(run)
  return firewalls.flatMap((table) =>
    closedGates(table).map(({ chain }) => ({
      name: `chain ${chain} of ${table.name}`,
      isOpened: (table.chains.get(chain) ?? []).some(
        ({ effect }) => effect.kind === 'calls' && effect.chain === OWN_CHAIN,
      ),
    })),
  )
}

/** Our chain in each firewall, with the rules that call it. */
export async function* ownedInFirewalls({ nftables }: Namespace): Search {
  const { firewalls, unread } = await tryFirewalls(runHere)
  for (const table of firewalls) {
    const rewriting = rewritingOf(table, [])
    if (rewriting === undefined) continue
    yield {
      name: `chain ${OWN_CHAIN} of ${table.name}`,
      read: () => table.chains.get(OWN_CHAIN),
      remove: () => rewrite(runHere, { table, rewriting }),
    }
  }
  // Without nf_tables half of the commands always fail.
  if (unread !== '' && (await hasNftables(nftables)))
    throw new NavstarError('KERNEL_READ_FAILED', { attempt: 'read a firewall', cause: unread })
}
