/**
 * Converts task, framework and VIP names to DNS labels. The rules are exactly those of DC/OS, so
 * that the DNS names in existing configurations keep working.
 *
 * **Source:** dcos mesos_state `src/mesos_state.erl` (label, domain_frag)
 */
import type { Ip } from './ip.ts'

const LABEL_LIMIT = 63
const MANGLED = /^(?!-)[a-z\d-]{1,63}$(?<!-)/

/**
 * Converts text to one DNS label: `My_App.v2` → `my-app-v2`. Letters become lower case, `_` and `.`
 * become `-`, and other characters except digits and `-` are dropped. Dashes are stripped from both
 * ends, and the result is cut to 63 characters.
 *
 * If the first 63 characters end in dashes, the following letters and digits replace those dashes.
 * This is an accident of DC/OS, but existing names depend on it.
 */
export function toDnsLabel(text: string): string {
  if (text === '' || MANGLED.test(text)) return text // Most names are valid labels already.
  if (text.startsWith('/') && MANGLED.test(text.slice(1))) return text.slice(1) // A Marathon id
  const mapped = text
    .replaceAll(/[-_.]/g, '-')
    .replaceAll(/[^A-Za-z0-9-]/g, '') // This comes first, as some non-ASCII letters lowercase to ASCII.
    .toLowerCase()
  const whole = mapped.replace(/^-+/, '')
  const rest = whole.slice(LABEL_LIMIT).replaceAll('-', '')
  return `${stripTrailing(whole.slice(0, LABEL_LIMIT))}${rest}`.slice(0, LABEL_LIMIT)
}

/** Converts each label of a dotted name and drops empty labels: `My_App.v2` → `my-app.v2`. */
export function toDnsName(text: string): string {
  if (!text.includes('.')) return toDnsLabel(text)
  return text
    .split('.')
    .map(toDnsLabel)
    .filter((label) => label !== '')
    .join('.')
}

/**
 * True for a name that Docker's resolver can serve verbatim: labels of letters, digits, `-` and `_`.
 * It leaves room for a project's domain.
 */
export function isHostName(text: string): boolean {
  return text.length <= 128 && /^[\w-]{1,63}(\.[\w-]{1,63})*$/.test(text)
}

function stripTrailing(text: string): string {
  let end = text.length
  while (end > 0 && text.charCodeAt(end - 1) === 45) end--
  return text.slice(0, end)
}

/** The DNS name of a VIP and the IP addresses to which it resolves. */
export interface VipDnsName {
  /** The VIP's DNS name without the DNS zone suffix, e.g. `web.marathon`. */
  readonly name: string
  /** The VIP's addresses, at most one per family. Several VIPs can share the same DNS name. */
  readonly addresses: readonly Ip[]
  /** Set if the VIP has lost its last backend, and its address is still claimed. */
  readonly isIdle?: true
}

/**
 * The TTL of all DNS records that navstar serves, except NS. **Source:** dcos-net `dcos_dns.erl`
 */
export const DNS_TTL_SECONDS = 5
