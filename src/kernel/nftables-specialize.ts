/**
 * Simplifies the chains of an nftables table for the current elements of its sets, without changing
 * any verdict. A table can thus declare the rules of all features, and packets pay only for the
 * features that are in use.
 *
 * - A rule that needs an element of an empty set is omitted.
 * - A lookup in a set with one plain element becomes a comparison, which is several times cheaper.
 * - A base chain that can only accept is not hooked, and a chain without callers is omitted.
 *
 * The rules must perform their lookups before their actions, such as a counter or `notrack`.
 */
import type { NftExpression, NftSetSpec } from './nftables.ts'
import type { NftChain, NftRule } from './nftables-expr.ts'

/** A set whose elements change only in the same transaction as the rules. */
export interface KnownNftSet {
  readonly spec: NftSetSpec
  readonly elements: ReadonlyMap<string, string>
}

/** The type IDs of concatenated keys start here, because each field takes six bits. */
const FIRST_CONCATENATED_TYPE = 1 << 6

/** The expressions that neither change a packet nor record anything. */
const MATCHES: readonly NftExpression['expr'][] = [
  'meta',
  'payload',
  'ct',
  'bitwise',
  'cmp',
  'lookup',
]

/** Returns equivalent chains for these sets. Lookups in other sets remain as they are. */
export function specializeNftChains(
  chains: readonly NftChain[],
  sets: ReadonlyMap<string, KnownNftSet>,
): NftChain[] {
  const simplified = chains.map((chain) => ({
    ...chain,
    rules: chain.rules
      .filter((rule) => canMatch(rule, sets))
      .map((rule) => rule.flatMap((expression) => replaceLookup(expression, sets))),
  }))
  const used = new Set(
    simplified.filter(
      ({ hook, rules }) => hook && (hook.policy === 'drop' || !rules.flat().every(isHarmless)),
    ),
  )
  // The iteration also visits the chains that it adds.
  for (const { rules } of used) {
    const targets = rules.flat().map((each) => (each.expr === 'verdict' ? each.chain : undefined))
    for (const chain of simplified) if (targets.includes(chain.name)) used.add(chain)
  }
  return simplified.filter((chain) => used.has(chain))
}

function canMatch(rule: NftRule, sets: ReadonlyMap<string, KnownNftSet>): boolean {
  return rule.every(
    (each) => each.expr !== 'lookup' || each.isInverted || sets.get(each.set)?.elements.size !== 0,
  )
}

function replaceLookup(
  expression: NftExpression,
  sets: ReadonlyMap<string, KnownNftSet>,
): NftExpression[] {
  if (expression.expr !== 'lookup') return [expression]
  const set = sets.get(expression.set)
  if (set === undefined || set.elements.size > 1) return [expression]
  const [bytes] = set.elements.keys()
  if (bytes === undefined) return []
  const { isMap, isInterval, keyType } = set.spec
  if (isMap || isInterval || keyType >= FIRST_CONCATENATED_TYPE) return [expression]
  return [{ expr: 'cmp', op: expression.isInverted ? 'neq' : 'eq', sreg: expression.sreg, bytes }]
}

function isHarmless(expression: NftExpression): boolean {
  if (expression.expr === 'verdict') return expression.code === 'accept'
  return MATCHES.includes(expression.expr)
}
