/**
 * The previous names of renamed options. They keep working as flags, configuration
 * keys and environment variables, but the help, the manuals and shell completion omit them.
 */

/** Maps each previous option name to the current one. */
export const OPTION_ALIASES: ReadonlyMap<string, string> = new Map([
  ['plane', 'dataplane'],
  ['services', 'services-file'],
  ['docker', 'docker-host'],
  ['docker-socket', 'docker-ipam-socket'],
  ['pin-directory', 'bpf-pin-directory'],
  ['gossip-rest-probe-interval-ms', 'gossip-idle-probe-interval-ms'],
])

/**
 * Replaces the old names of renamed options with their current names, in a list of name-value
 * pairs. If an option is set under both names, the value under the current name takes precedence.
 */
export function resolveOptionAliases<Value>(
  entries: readonly (readonly [string, Value])[],
): [string, Value][] {
  const rank = (name: string) => (OPTION_ALIASES.has(name) ? 0 : 1)
  return entries
    .toSorted(([left], [right]) => rank(left) - rank(right))
    .map(([name, value]) => [OPTION_ALIASES.get(name) ?? name, value])
}
