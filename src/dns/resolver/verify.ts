/**
 * The tests with which `navstar setup` verifies its result: that this host's `navstar-dns` is the
 * server that answers, and that the C library resolves navstar's names and the names that it
 * resolved before, both on the host and from a container's position.
 */
import { Resolver } from 'node:dns/promises'
import { systemClock } from '../../base/clock.ts'
import { errorMessageOf } from '../../base/errors.ts'
import { execCommand } from '../../base/exec.ts'
import { type Ip, isIpv4, isLoopback } from '../../model/ip.ts'
import { tryReadStatus } from '../server/client.ts'
import { findSearchDomains } from './resolv-conf.ts'

const PROBE = { timeout: 1_000, maxTimeout: 1_000, tries: 3 } as const

/** A zone that navstar always serves, without any upstream or peer. */
const PROBE_ZONE = 'spartan'
/** Some resolvers answer every name, so the address is compared too. */
const OWN = { name: `ready.${PROBE_ZONE}`, address: '127.0.0.1' } as const

/** A public name that is reserved for such uses. **Source:** RFC 2606 §3 */
const PUBLIC_NAME = 'example.com'

/** Every Mesos-DNS has this name. */
const MESOS_DNS_NAME = 'leader.mesos'

const LOOKUP_TIMEOUT_SECONDS = 3

/** The start of the name of the temporary veth from which a container's lookups are tried. */
export const PROBE_LINK_PREFIX = 'nvcheck'

/** The daemon needs up to five seconds to notice new upstreams, and then to open the firewall. */
const RETRY = { timeoutMs: 8_000, pauseMs: 250 } as const

/** True if `server` serves navstar's zones. Other servers answer NXDOMAIN or a different SOA. */
export async function servesNavstarZones(server: Ip): Promise<boolean> {
  const resolver = new Resolver(PROBE)
  resolver.setServers([server])
  // Any failure means that this is not navstar's resolver.
  const soa = await resolver.resolveSoa(PROBE_ZONE).catch(() => undefined)
  return soa?.nsname === `ns.${PROBE_ZONE}`
}

/**
 * Returns the first address at which a query does not reach this host's `navstar-dns`, judging by
 * that server's own counter. dcos-net, or a forwarder to another node, gives the same answers.
 *
 * @param directories the directories in which the server's control socket may be
 */
export async function findForeignServer(
  servers: readonly Ip[],
  directories: readonly string[],
): Promise<Ip | undefined> {
  const countQueries = async () => {
    let count = 0
    for (const directory of directories) {
      const signal = AbortSignal.timeout(RETRY.timeoutMs)
      count += (await tryReadStatus(directory, signal))?.zones[PROBE_ZONE]?.queries ?? 0
    }
    return count
  }
  for (const server of servers) {
    const before = await countQueries()
    await servesNavstarZones(server)
    if ((await countQueries()) === before) return server
  }
  return undefined
}

/** Sample names, by the answer that the host gets for them. Names without an answer are omitted. */
export interface SampleNames {
  readonly resolvable: readonly string[]
  /** The names with a negative answer, which shows as well that a DNS server was reached. */
  readonly missing: readonly string[]
}

/** Looks up a public name, the host's search domains and a name of Mesos-DNS. */
export async function lookUpSampleNames(resolvConf: string): Promise<SampleNames> {
  const names = [...new Set([PUBLIC_NAME, ...findSearchDomains(resolvConf)])]
  const [leader, found, answered] = await Promise.all([
    lookUp(MESOS_DNS_NAME, ['-s', 'dns']),
    Promise.all(names.map((name) => lookUp(name, ['-s', 'dns']))),
    Promise.all(names.map(isAnswered)),
  ])
  const resolvable = names.filter((_, index) => found[index] !== undefined)
  // A resolver that answers every name has no Mesos-DNS. The canary alone may also fail by a timeout.
  const [publicAddress] = found
  const hasMesosDns =
    leader !== undefined &&
    leader !== publicAddress &&
    !(await lookUp('navstar-canary.mesos', ['-s', 'dns']))
  return {
    resolvable: hasMesosDns ? [...resolvable, MESOS_DNS_NAME] : resolvable,
    missing: names.filter((_, index) => found[index] === undefined && answered[index]),
  }
}

/** Returns true if the servers in resolv.conf answer. `getent` cannot tell NXDOMAIN from a failure. */
function isAnswered(name: string): Promise<boolean> {
  return new Resolver(PROBE).resolve4(`${name}.`).then(
    () => true,
    ({ code }: NodeJS.ErrnoException) => code === 'ENOTFOUND' || code === 'ENODATA',
  )
}

/** Returns the first IPv4 address that the C library finds for a name. */
function lookUp(name: string, getentFlags: readonly string[]): Promise<string | undefined> {
  const lookup = ['getent', ...getentFlags, 'ahostsv4', `${name}.`]
  return execCommand('timeout', [String(LOOKUP_TIMEOUT_SECONDS), ...lookup]).then(
    (output) => output.split(/\s/)[0],
    () => undefined,
  )
}

/** The outcome of {@link verifyResolution}. */
export interface ResolutionVerdict {
  /** The lookup that fails. Absent if the verification has passed. */
  readonly failure?: string
  /** The advice for that failure, if the default does not apply. */
  readonly hint?: string
  /** The reason why the lookups from a container's position could not be tried. */
  readonly containerSkipReason?: string
}

/** Resolves one of navstar's names and all of `names`, and retries failures for a few seconds. */
export async function verifyResolution(
  servers: readonly Ip[],
  names: SampleNames,
): Promise<ResolutionVerdict> {
  const deadlineMs = systemClock.nowMs() + RETRY.timeoutMs
  for (;;) {
    const verdict = await tryLookups(servers, names)
    if (verdict.failure === undefined || systemClock.nowMs() > deadlineMs) return verdict
    await systemClock.sleep(RETRY.pauseMs, { signal: new AbortController().signal })
  }
}

async function tryLookups(
  servers: readonly Ip[],
  { resolvable: names, missing }: SampleNames,
): Promise<ResolutionVerdict> {
  // This lookup follows nsswitch.conf, so it also tests the path through `nss-resolve`.
  if ((await lookUp(OWN.name, [])) !== OWN.address)
    return { failure: `this host does not resolve ${OWN.name}` }
  for (const name of names) {
    if ((await lookUp(name, ['-s', 'dns'])) === undefined)
      return toFailure('this host no longer resolves', name)
  }
  for (const name of missing) {
    if (!(await isAnswered(name)))
      return { failure: `this host no longer gets an answer for ${name}` }
  }
  if (!servers.some((server) => isIpv4(server) && !isLoopback(server)))
    return { containerSkipReason: 'dns-listen has no IPv4 address that containers can reach' }
  try {
    const args = ['--net', 'sh', '-ec', CONTAINER_SCRIPT, 'sh', String(process.pid)]
    const failed = (await execCommand('unshare', [...args, OWN.name, ...names])).trim()
    return failed === '' ? {} : toFailure('a container does not resolve', failed)
  } catch (error) {
    return { containerSkipReason: errorMessageOf(error).split(': exit ').at(-1) ?? '' }
  }
}

function toFailure(text: string, name: string): ResolutionVerdict {
  const hint =
    'Name your Mesos-DNS in /etc/navstar/config.yaml, as in dns-upstream: [mesos=10.0.0.2:53]. Then run: systemctl reload navstar && navstar setup --yes'
  return { failure: `${text} ${name}`, ...(name === MESOS_DNS_NAME && { hint }) }
}

/**
 * Runs in a new network namespace, and connects it to the host with a veth pair, so that queries
 * pass the host's firewall as a container's do. The arguments are a process in the host's
 * namespace and the names. It prints the first name that does not resolve.
 */
const CONTAINER_SCRIPT = `
host=$1 link=${PROBE_LINK_PREFIX}$1; shift
ip link add eth0 type veth peer name $link netns $host
trap 'ip link delete eth0' EXIT
nsenter --target $host --net sh -ec "
  ip address add 169.254.53.1 peer 169.254.53.2 dev $link scope link; ip link set $link up"
ip link set lo up
ip address add 169.254.53.2 peer 169.254.53.1 dev eth0
ip link set eth0 up
ip route add default via 169.254.53.1
for name; do
  timeout ${LOOKUP_TIMEOUT_SECONDS} getent -s dns ahostsv4 "$name." >/dev/null || { echo "$name"; break; }
done`
