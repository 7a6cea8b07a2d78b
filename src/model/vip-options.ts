/** The syntax of a VIP's options, which task labels and the services file share. */

import { formatPublishTarget, parsePublishTarget } from './ingress.ts'
import { ALGORITHMS, LOCALITIES, type VipOptions } from './vip.ts'

const MAX_SECONDS = 7 * 86_400
/** Linux sends the last SYN of a connect after about a minute. */
export const MAX_RETRY_SECONDS = 60

/** Parses one option's trimmed, lower-case value. Returns undefined if the value is invalid. */
type OptionParser = (value: string) => VipOptions | undefined

/** For each option, a description of its valid values for error messages, and its parser. */
export const VIP_OPTION_SYNTAX: ReadonlyMap<
  string,
  readonly [expected: string, read: OptionParser]
> = new Map([
  ['ALGORITHM', [ALGORITHMS.join(', '), optionParser('algorithm', oneOf(ALGORITHMS))]],
  [
    'AFFINITY',
    ['a time such as 300, 300s or 5m, at most 7d', optionParser('affinitySeconds', parseSeconds)],
  ],
  [
    'DRAIN',
    [
      'graceful, reset, or a time such as 30s',
      optionParser(
        'drain',
        (text) => oneOf(['graceful', 'reset'] as const)(text) ?? parseSeconds(text),
      ),
    ],
  ],
  ['LOCALITY', [LOCALITIES.join(', '), optionParser('locality', oneOf(LOCALITIES))]],
  [
    'SLOW_START',
    ['a time such as 30s, at most 7d', optionParser('slowStartSeconds', parseSeconds)],
  ],
  [
    'RETRY',
    [
      `a time such as 15s, at most ${MAX_RETRY_SECONDS}s`,
      optionParser('retrySeconds', (text) => parseSeconds(text, MAX_RETRY_SECONDS)),
    ],
  ],
  ['STANDBY', ['true or false', optionParser('standby', parseBoolean)]],
  [
    'PUBLISH',
    [
      'a port such as 443, or an address and port such as 192.168.1.50:443',
      optionParser('publish', parsePublish),
    ],
  ],
])

function optionParser<Name extends keyof VipOptions>(
  name: Name,
  read: (value: string) => VipOptions[Name] | undefined,
): OptionParser {
  return (text) => {
    const value = read(text)
    return value === undefined ? undefined : { [name]: value }
  }
}

function oneOf<T extends string>(values: readonly T[]): (text: string) => T | undefined {
  return (text) => values.find((value) => value === text)
}

function parsePublish(text: string): string | undefined {
  const target = parsePublishTarget(text)
  return target && formatPublishTarget(target)
}

function parseBoolean(text: string): boolean | undefined {
  return ['true', 'false'].includes(text) ? text === 'true' : undefined
}

function parseSeconds(text: string, max = MAX_SECONDS): number | undefined {
  const [, digits, unit = ''] = /^(\d{1,7})([smhd]?)$/.exec(text) ?? []
  const factor = { '': 1, s: 1, m: 60, h: 3600, d: 86_400 }[unit] ?? 0
  const seconds = Number(digits) * factor
  return seconds >= 1 && seconds <= max ? seconds : undefined
}
