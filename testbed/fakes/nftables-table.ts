/**
 * One table of the fake nf_tables: applies operations on its chains, rules and sets, and returns
 * the kernel's errno for invalid ones.
 */
import {
  type NftExpression,
  type NftHook,
  type NftOperation,
  type NftSetSpec,
  type NftTable,
  setKeyBytes,
} from '../../src/kernel/nftables.ts'
import type { ErrnoName } from './errno.ts'
import { splitHex } from './hex.ts'

type Rule = NftTable['rules'][number]

interface FakeChain {
  readonly hook?: NftHook
  readonly rules: Rule[]
}

interface FakeSet {
  readonly spec: NftSetSpec
  /** Keys and values are hex strings. */
  readonly elements: Map<string, string>
}

/** An operation on the contents of a table. */
export type Step = Exclude<NftOperation, { kind: 'addTable' | 'deleteTable' }>

export class FakeNftTable {
  readonly #chains = new Map<string, FakeChain>()
  readonly #sets = new Map<string, FakeSet>()
  readonly #limits: ReadonlyMap<string, number>

  /** @param limits the maximum number of elements by set name; unlisted sets are unlimited */
  constructor(limits: ReadonlyMap<string, number>) {
    this.#limits = limits
  }

  /** Returns an independent copy, on which a transaction can be attempted. */
  clone(): FakeNftTable {
    const copy = new FakeNftTable(this.#limits)
    for (const [name, { rules, ...chain }] of this.#chains) {
      copy.#chains.set(name, { ...chain, rules: [...rules] })
    }
    for (const [name, { spec, elements }] of this.#sets) {
      copy.#sets.set(name, { spec, elements: new Map(elements) })
    }
    return copy
  }

  list(): NftTable {
    return {
      chains: [...this.#chains].map(([name, { hook }]) => ({ name, ...(hook && { hook }) })),
      rules: [...this.#chains.values()].flatMap(({ rules }) => rules),
      sets: [...this.#sets].map(([name, { spec }]) => ({ name, ...spec })),
    }
  }

  set(name: string): FakeSet | undefined {
    return this.#sets.get(name)
  }

  /** Applies one operation. On failure, returns the errno and leaves the table unchanged. */
  run(step: Step): ErrnoName | undefined {
    switch (step.kind) {
      case 'addChain':
        return this.#addChain(step.chain, step.hook)
      case 'addSet':
        return this.#addSet(step.set, step.setSpec)
      case 'addRule':
      case 'deleteChain':
      case 'flushChain':
        return this.#chains.has(step.chain) ? this.#changeChain(step) : 'ENOENT'
      default:
        return this.#sets.has(step.set) ? this.#changeSet(step) : 'ENOENT'
    }
  }

  #addChain(name: string, hook: NftHook | undefined): ErrnoName | undefined {
    const found = this.#chains.get(name)
    if (found === undefined) {
      this.#chains.set(name, { rules: [], ...(hook && { hook }) })
      return undefined
    }
    if (hook === undefined) return undefined
    const isSameHook =
      found.hook?.type === hook.type &&
      found.hook.hook === hook.hook &&
      found.hook.priority === hook.priority
    if (!isSameHook) return 'EOPNOTSUPP'
    this.#chains.set(name, { rules: found.rules, hook })
    return undefined
  }

  /** The chain must exist. Deleting it also deletes its rules. */
  #changeChain(step: Extract<Step, { kind: 'addRule' | 'deleteChain' | 'flushChain' }>) {
    const { chain } = step
    const rules = this.#chains.get(chain)?.rules ?? []
    if ('expressions' in step) {
      const { expressions } = step
      for (const expression of expressions) {
        const error = this.#validateExpression(expression)
        if (error !== undefined) return error
      }
      rules.push({ chain, expressions })
    } else if (step.kind === 'flushChain') rules.length = 0
    else {
      if (this.#isTarget(chain)) return 'EBUSY'
      this.#chains.delete(chain)
    }
    return undefined
  }

  #validateExpression(expression: NftExpression): ErrnoName | undefined {
    if (expression.expr === 'lookup' || expression.expr === 'dynset') {
      return this.#sets.has(expression.set) ? undefined : 'ENOENT'
    }
    return expression.expr === 'verdict' && expression.chain !== undefined
      ? this.#validateJumpTarget(expression.chain)
      : undefined
  }

  #validateJumpTarget(chain: string): ErrnoName | undefined {
    const found = this.#chains.get(chain)
    if (found === undefined) return 'ENOENT'
    return found.hook === undefined ? undefined : 'EOPNOTSUPP'
  }

  #addSet(name: string, setSpec: NftSetSpec): ErrnoName | undefined {
    const spec = withDefaults(setSpec)
    const found = this.#sets.get(name)
    if (found !== undefined) return isSameSpec(found.spec, spec) ? undefined : 'EEXIST'
    this.#sets.set(name, { spec, elements: new Map() })
    return undefined
  }

  /** The set must exist. */
  #changeSet(
    step: Exclude<Extract<Step, { set: string }>, { kind: 'addSet' }>,
  ): ErrnoName | undefined {
    if ('keys' in step) return this.#changeElements(step)
    if (step.kind === 'flushSet') this.#sets.get(step.set)?.elements.clear()
    else {
      const isUsed = this.#expressions().some((item) => 'set' in item && item.set === step.set)
      if (isUsed) return 'EBUSY'
      this.#sets.delete(step.set)
    }
    return undefined
  }

  #changeElements(step: ElementStep): ErrnoName | undefined {
    const found = this.#sets.get(step.set)
    const isAdding = step.kind === 'addElements'
    if (found === undefined || !hasMatchingLengths(found.spec, step, isAdding)) return 'EINVAL'
    const elements = new Map(found.elements)
    const values = isAdding ? valuesOf(step) : []
    for (const [index, key] of splitHex(step.keys, setKeyBytes(found.spec)).entries()) {
      const error = isAdding
        ? this.#addElement(step.set, elements, { key, value: values[index] ?? '' })
        : deleteElement(elements, key)
      if (error !== undefined) return error
    }
    this.#sets.set(step.set, { spec: found.spec, elements })
    return undefined
  }

  #addElement(
    set: string,
    elements: Map<string, string>,
    { key, value }: { key: string; value: string },
  ): ErrnoName | undefined {
    const existing = elements.get(key)
    if (existing !== undefined) return existing === value ? undefined : 'EEXIST'
    if (
      this.#sets.get(set)?.spec.isInterval &&
      [...elements.keys()].some((own) => overlap(own, key))
    )
      return 'EEXIST'
    if (elements.size >= (this.#limits.get(set) ?? Number.POSITIVE_INFINITY)) return 'ENFILE'
    elements.set(key, value)
    return undefined
  }

  #isTarget(chain: string): boolean {
    return this.#expressions().some((item) => item.expr === 'verdict' && item.chain === chain)
  }

  #expressions(): NftExpression[] {
    return this.list().rules.flatMap(({ expressions }) => expressions)
  }
}

type ElementStep = Extract<Step, { kind: 'addElements' | 'deleteElements' }>

function deleteElement(elements: Map<string, string>, key: string): ErrnoName | undefined {
  return elements.delete(key) ? undefined : 'ENOENT'
}

/** Each interval is its first key followed by its last key, both inclusive. */
function overlap(left: string, right: string): boolean {
  const half = left.length / 2
  return left.slice(0, half) <= right.slice(half) && right.slice(0, half) <= left.slice(half)
}

/** Returns true if the operation's key and value lengths match those of the set. */
function hasMatchingLengths(spec: NftSetSpec, { setSpec, values }: ElementStep, isAdding: boolean) {
  if (setSpec.keyLength !== spec.keyLength) return false
  if (!isAdding) return true
  return (values === undefined ? 0 : (setSpec.valueLength ?? 0)) === (spec.valueLength ?? 0)
}

/** Returns one hex value per key for a map, and none for a set. */
function valuesOf({ values, setSpec }: ElementStep): readonly string[] {
  return values === undefined ? [] : splitHex(values, setSpec.valueLength ?? 0)
}

function withDefaults(spec: NftSetSpec): NftSetSpec {
  const { isMap = false, isInterval = false } = spec
  return { ...spec, isMap, isInterval }
}

function isSameSpec(left: NftSetSpec, right: NftSetSpec): boolean {
  const shapeOf = ({ keyLength, keyType, valueLength, valueType, ...spec }: NftSetSpec) =>
    [keyLength, keyType, valueLength, valueType, spec.isMap, spec.isInterval].join()
  return shapeOf(left) === shapeOf(right)
}
