/** Fuzzes one decoder and checks for exceptions, failed round trips, excessive cost and leaks. */
import { isDeepStrictEqual } from 'node:util'
import { seededRandom } from '../../src/base/random.ts'
import type { FuzzedDecoder } from './decoder.ts'
import { liveBytes, usedBytes } from './memory.ts'
import { nextInput } from './mutate.ts'

export interface FuzzRun {
  readonly inputs: number
  readonly seed: number
}

interface FuzzFailure {
  readonly reason: string
  /** Undefined if the failure is not caused by a single input. */
  readonly bytes?: Uint8Array
}

export interface FuzzResult {
  readonly inputs: number
  /** The number of inputs that decoded successfully. */
  readonly accepted: number
  readonly elapsedMs: number
  /** The growth of live memory between the first tenth of the run and its end. */
  readonly growthBytes: number
  readonly failure?: FuzzFailure
}

/**
 * The allowed growth: measurement noise, plus a per-input amount smaller than any leaked object.
 */
const MAX_GROWTH_BYTES = 512 * 1024
const MAX_GROWTH_PER_INPUT_BYTES = 4

/** The allowed allocation for one decode: measurement noise, plus a multiple of the input size. */
const MAX_ALLOCATED_BYTES = 256 * 1024
const MAX_ALLOCATED_PER_BYTE = 64

/** Measuring memory is slower than decoding, so only every nth input is measured. */
const MEASURE_EVERY = 16

const MAX_DECODE_MS = 2000

/**
 * Shorter runs skip the leak check: it could not distinguish a leak from noise, and would take
 * longer than the run.
 */
const LEAK_INPUTS = 5000

/** Runs until all inputs are decoded or one fails. The same seed produces the same inputs. */
export function fuzz(decoder: FuzzedDecoder, { inputs, seed }: FuzzRun): FuzzResult {
  const random = seededRandom(seed)
  const corpus = decoder.corpus(seed)
  const startMs = performance.now()
  const warmUp = inputs < LEAK_INPUTS ? inputs : Math.ceil(inputs / 10)
  let accepted = 0
  let liveBefore = 0
  for (let index = 0; index < inputs; index++) {
    if (index === warmUp) liveBefore = liveBytes()
    const bytes = nextInput(corpus, random)
    const verdict =
      index % MEASURE_EVERY === 0 ? checkCost(decoder, bytes) : checkRoundTrip(decoder, bytes)
    if (verdict === 'accepted') accepted++
    else if (verdict !== 'refused') {
      const elapsedMs = performance.now() - startMs
      const failure = { reason: verdict.reason, bytes }
      return { inputs: index + 1, accepted, elapsedMs, growthBytes: 0, failure }
    }
  }
  const elapsedMs = performance.now() - startMs
  const growthBytes = inputs > warmUp ? liveBytes() - liveBefore : 0
  const result = { inputs, accepted, elapsedMs, growthBytes }
  const isLeaking = growthBytes > MAX_GROWTH_BYTES + inputs * MAX_GROWTH_PER_INPUT_BYTES
  if (!isLeaking) return result
  return { ...result, failure: { reason: `holds ${growthBytes} bytes more than at first` } }
}

type Verdict = 'accepted' | 'refused' | { readonly reason: string }

/** Decodes, encodes and decodes again. */
function checkRoundTrip(decoder: FuzzedDecoder, bytes: Uint8Array): Verdict {
  try {
    const first = decoder.decode(bytes)
    if (first === undefined) return 'refused'
    const written = decoder.encode(first)
    const second = decoder.decode(written)
    if (isDeepStrictEqual(first, second)) return 'accepted'
    return { reason: `reads back differently from ${Buffer.from(written).toString('hex')}` }
  } catch (error) {
    return { reason: `throws ${error instanceof Error ? error.stack : error}` }
  }
}

/** Checks the round trip and also the time and memory of one decode. */
function checkCost(decoder: FuzzedDecoder, bytes: Uint8Array): Verdict {
  const verdict = checkRoundTrip(decoder, bytes)
  if (typeof verdict === 'object' || !isCostly(costOf(decoder, bytes), bytes)) return verdict
  // JIT compilation and garbage collection add sporadic cost, so only a repeatable cost counts.
  const costs = [1, 2, 3, 4, 5].map(() => costOf(decoder, bytes))
  const costly = costs.filter((cost) => isCostly(cost, bytes))
  const [cost] = costly
  if (cost === undefined || costly.length < 3) return verdict
  const { takenBytes, elapsedMs } = cost
  return { reason: `takes ${takenBytes} bytes and ${elapsedMs.toFixed(1)} ms for ${bytes.length}` }
}

interface Cost {
  readonly takenBytes: number
  readonly elapsedMs: number
}

function costOf(decoder: FuzzedDecoder, bytes: Uint8Array): Cost {
  const startMs = performance.now()
  const before = usedBytes()
  decoder.decode(bytes)
  const takenBytes = usedBytes() - before
  return { takenBytes, elapsedMs: performance.now() - startMs }
}

function isCostly({ takenBytes, elapsedMs }: Cost, bytes: Uint8Array): boolean {
  const maxBytes = MAX_ALLOCATED_BYTES + bytes.length * MAX_ALLOCATED_PER_BYTE
  return takenBytes > maxBytes || elapsedMs > MAX_DECODE_MS
}
