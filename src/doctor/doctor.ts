/**
 * The checks of `navstar doctor`, which verify that this host meets navstar's requirements. They
 * work without a daemon. If a daemon is running, its status is consulted, so that a port which it
 * has bound is not reported as a conflict. Each failed check names the cause and a remedy.
 */

import { readFile } from 'node:fs/promises'
import { DAEMON_UNAVAILABLE, fetchApi } from '../api/client.ts'
import { type DataplaneView, describeDataplane } from '../api/routes/dataplane.ts'
import type { StatusView } from '../api/routes/status-view.ts'
import { systemClock } from '../base/clock.ts'
import { errorMessageOf, fallBack, ignoreError, NavstarError } from '../base/errors.ts'
import { describeProblem, type Problem } from '../base/health.ts'
import { readStatus } from '../base/http.ts'
import { silentLog } from '../base/log.ts'
import { systemRandom } from '../base/random.ts'
import { toSingleLines } from '../base/text.ts'
import { toHostOptions } from '../config/addresses.ts'
import type { DaemonConfig } from '../config/config.ts'
import { redactUrl } from '../config/option.ts'
import { findAgentUrl } from '../discovery/discovery.ts'
import { DNS_PORT, RESOLVER_IPS } from '../dns/config.ts'
import { isNavstarHostResolver, readDnsListeners } from '../dns/dns.ts'
import { findDenyChains } from '../firewall/firewall.ts'
import { readRangeConflicts } from '../host/host.ts'
import { loadAddon } from '../kernel/native.ts'
import { requireNft } from '../kernel/nft-version.ts'
import { selectDataplane } from '../l4lb/l4lb.ts'
import { detectDcosNet } from '../migration/migration.ts'
import { parseEndpoint } from '../model/endpoint.ts'
import { MIGRATION_GUIDE } from '../model/migration.ts'
import {
  findFastPathObstacle,
  findStoreExposure,
  findWireguard,
  type StoreStatus,
} from '../overlay/overlay.ts'
import { type DoctorResult, failCheck, passCheck, tryBindTcp, warnCheck } from './check.ts'
import { checkGossip } from './gossip.ts'
import { checkNodePorts } from './node-ports.ts'

/**
 * One check of `navstar doctor`. `running` is the daemon's status, or undefined if no daemon
 * responds.
 */
type Check = (
  config: DaemonConfig,
  running: StatusView | undefined,
) => Promise<readonly DoctorResult[]>

/**
 * All checks of `navstar doctor` by name, in the order in which they run. The name labels the
 * failure if a check throws.
 */
const CHECKS: Readonly<Record<string, Check>> = {
  'native addon': checkAddon,
  privileges: checkPrivileges,
  nft: async () => [passCheck('nft', (await requireNft()) ?? 'this kernel has no nf_tables')],
  dataplanes: checkDataplanes,
  forwarding: checkForwarding,
  'address ranges': checkRanges,
  encryption: checkEncryption,
  'neighbour tables': (_, running) => checkNeighbourTables(running?.gossip.members.alive ?? 0),
  'overlay store': ({ overlay }, running) =>
    checkStoreAccess(overlay.store, running?.overlay?.store),
  'overlay fast path': checkFastPath,
  firewalls: () => checkFirewalls(),
  'ports for other nodes': (config, running) => checkNodePorts(config, running?.agentIp),
  daemon: checkDaemon,
  'DNS addresses': checkDnsAddresses,
  'host resolver': checkResolver,
  'Mesos agent': checkMesos,
  gossip: (config, running) => checkGossip(config, running?.gossip),
  'problems of the daemon': async (_, running) => (running?.problems ?? []).map(diagnoseProblem),
}

function diagnoseProblem(problem: Problem): DoctorResult {
  const report = problem.severity === 'critical' ? failCheck : warnCheck
  return report(`daemon, ${problem.part}`, describeProblem(problem), problem.hint)
}

/** These checks would advise other ports. `navstar migrate check` replaces them. */
const SHARED_WITH_DCOS_NET = ['daemon', 'DNS addresses', 'host resolver', 'gossip']

/**
 * Runs all checks. A check that throws is reported as failed, and the remaining checks still run.
 */
export async function runChecks(config: DaemonConfig): Promise<DoctorResult[]> {
  const request = fetchApi<StatusView>(config.api.listen, '/v1/navstar/status').then(toSingleLines)
  // An unreachable daemon is not an error here, because `checkDaemon` reports it separately.
  const running = await request.catch(() => undefined)
  const diagnoses: DoctorResult[] = []
  const dcosNet = await detectDcosNet()
  if (dcosNet !== undefined) {
    const isRequested = (running?.migration?.phase ?? 'blocked') !== 'blocked'
    const report = isRequested ? warnCheck : failCheck
    diagnoses.push(report('dcos-net', dcosNet, `Follow ${MIGRATION_GUIDE}.`))
  }
  for (const [name, check] of Object.entries(CHECKS)) {
    if (dcosNet !== undefined && SHARED_WITH_DCOS_NET.includes(name)) continue
    try {
      diagnoses.push(...(await check(config, running)))
    } catch (error) {
      const hint = error instanceof NavstarError ? error.hint : 'The check itself failed.'
      diagnoses.push(failCheck(name, errorMessageOf(error), hint))
    }
  }
  return diagnoses
}

async function checkAddon(): Promise<DoctorResult[]> {
  loadAddon()
  return [passCheck('native addon', 'loads')]
}

/** Bit numbers in the capability mask. **Source:** `linux/capability.h` */
const CAPABILITIES = { CAP_NET_ADMIN: 12, CAP_SYS_ADMIN: 21, CAP_NET_BIND_SERVICE: 10 } as const

async function checkPrivileges(): Promise<DoctorResult[]> {
  const status = await readFile('/proc/self/status', 'utf8')
  const effective = BigInt(`0x${/^CapEff:\s*([0-9a-f]+)/m.exec(status)?.[1] ?? '0'}`)
  return Object.entries(CAPABILITIES).map(([name, bit]) =>
    (effective >> BigInt(bit)) & 1n
      ? passCheck(name, 'granted')
      : failCheck(name, 'missing', 'Run as root or grant it in the unit.'),
  )
}

/**
 * Reports whether each dataplane works on this host, and which one the daemon uses or would use.
 */
async function checkDataplanes(config: DaemonConfig): Promise<DoctorResult[]> {
  const request = fetchApi<DataplaneView>(config.api.listen, '/v1/navstar/dataplane')
  // An unreachable daemon is not an error here, because `checkDaemon` reports it separately.
  const running = await request.catch(ignoreError(...DAEMON_UNAVAILABLE))
  const view = running ?? (await viewWithoutDaemon(config))
  const chosen = `${view.kind}: ${view.reason}`
  return [
    ...view.dataplanes.map(diagnoseDataplane),
    passCheck(
      running === undefined ? 'dataplane that a daemon would choose' : 'dataplane chosen',
      chosen,
    ),
  ]
}

async function viewWithoutDaemon({ l4lb, gossip }: DaemonConfig): Promise<DataplaneView> {
  return describeDataplane(await selectDataplane(l4lb, gossip))
}

/**
 * Turns the test result for one dataplane (eBPF, nftables or IPVS) into a line of `navstar doctor`.
 * A dataplane that does not work on this host is only a warning, because another one can be used.
 */
function diagnoseDataplane({
  kind,
  state,
  reason,
}: DataplaneView['dataplanes'][number]): DoctorResult {
  const check = `dataplane ${kind}`
  if (state === 'unusable') return warnCheck(check, reason, 'Another dataplane can serve VIPs.')
  return passCheck(check, `${state === 'serves' ? 'chosen' : 'works, not chosen'}: ${reason}`)
}

/** Compares navstar's address ranges with the host's addresses, routes, resolvers and servers. */
async function checkRanges(
  config: DaemonConfig,
  running: StatusView | undefined,
): Promise<DoctorResult[]> {
  const check = 'address ranges'
  const conflicts = running
    ? (running.rangeConflicts ?? [])
    : await readRangeConflicts(toHostOptions(config))
  if (conflicts.length === 0) return [passCheck(check, 'not used by this host')]
  const { hint } = new NavstarError('RANGE_CONFLICT', { attempt: check })
  return conflicts.map(({ message, isExcluded }) =>
    isExcluded
      ? warnCheck(check, `${message}; navstar leaves those addresses to the host`, hint)
      : failCheck(check, message, hint),
  )
}

async function checkForwarding(): Promise<DoctorResult[]> {
  const check = 'ip_forward'
  const value = (await readFile('/proc/sys/net/ipv4/ip_forward', 'utf8')).trim()
  if (value === '1') return [passCheck(check, 'on')]
  const hint =
    'With the nftables and ipvs dataplanes, containers need sysctl net.ipv4.ip_forward=1 to reach VIPs.'
  return [warnCheck(check, 'off', hint)]
}

/**
 * The kernel's ARP and NDP tables should have room for one entry per cluster node, plus this many
 * entries for containers and other machines.
 */
const SPARE_NEIGHBOURS = 512

/**
 * Checks the size limit of the ARP and NDP tables, which all namespaces of a host share. A full
 * table drops packets to new neighbours. Gossip needs one entry per node on the same link. The
 * tunnels' permanent entries count too before Linux 5.0, so the suggested limit includes them.
 *
 * @param read returns the content of a file below `/proc`
 */
export async function checkNeighbourTables(
  nodeCount: number,
  read = (path: string): Promise<string> => readFile(path, 'utf8'),
): Promise<DoctorResult[]> {
  const needed = nodeCount + SPARE_NEIGHBOURS
  const results = ['ipv4', 'ipv6'].map(async (family) => {
    const check = `${family} neighbour table`
    const text = await read(`/proc/sys/net/${family}/neigh/default/gc_thresh3`).catch(
      fallBack('', 'ENOENT'),
    )
    if (text === '') return passCheck(check, 'no limit is visible in this namespace')
    const limit = Number(text)
    const found = `gc_thresh3 is ${limit}, ${nodeCount} nodes need ${needed}`
    if (limit >= needed) return passCheck(check, found)
    const setting = `net.${family}.neigh.default.gc_thresh`
    const hint = `Run sysctl -w ${setting}3=${8 * needed} ${setting}2=${4 * needed}, and add both to /etc/sysctl.d.`
    return warnCheck(check, found, hint)
  })
  return Promise.all(results)
}

/**
 * Warns if anyone can write to the overlay's store. A writer cannot change the networks without the
 * cluster key, but it can take the subnets of running containers away.
 */
export async function checkStoreAccess(
  store: DaemonConfig['overlay']['store'],
  inUse?: StoreStatus,
): Promise<DoctorResult[]> {
  if (store === undefined || store.kind === 'mesos') return []
  const check = 'overlay store'
  // After a move, the configured store is no longer used, and only the daemon has the credentials.
  if (inUse !== undefined && inUse.moves > 0) {
    const found = `moved to ${inUse.location}`
    if (!inUse.isUnprotected) return [passCheck(check, found)]
    const advice = 'Run navstar cluster store move zk://USER:PASSWORD@HOSTS/PATH with a new path.'
    return [warnCheck(check, `${found}, which anyone can write to`, advice)]
  }
  const hint =
    store.kind === 'file'
      ? 'Keep the file in a directory that only root can write to.'
      : 'Set overlay-store to zk://USER:PASSWORD@HOSTS/PATH, and restrict existing znodes as docs/guides/store.md describes.'
  try {
    const exposure = await findStoreExposure({ clock: systemClock, random: systemRandom }, store)
    if (exposure !== undefined) return [warnCheck(check, exposure, hint)]
    return [passCheck(check, 'write access is restricted')]
  } catch (error) {
    const found = `access not checked: ${errorMessageOf(error)}`
    return [warnCheck(check, found, 'Check that ZooKeeper runs and is reachable.')]
  }
}

/** Missing support is only a warning, because the daemon of an encrypted node reports it as a problem. */
async function checkEncryption(): Promise<DoctorResult[]> {
  const found = await findWireguard()
  if (found !== undefined) return [passCheck('encryption', `possible with ${found}`)]
  const hint = 'An encrypted cluster needs the module wireguard, or: apt install wireguard-go'
  return [warnCheck('encryption', 'this host has no WireGuard', hint)]
}

/** A missing fast path is only a warning, because the kernel path carries all traffic. */
async function checkFastPath(
  { overlay, l4lb }: DaemonConfig,
  running: StatusView | undefined,
): Promise<DoctorResult[]> {
  const check = 'overlay fast path'
  const status = running?.overlay?.fastPath
  if (status === undefined && (overlay.store === undefined || overlay.store.kind === 'mesos'))
    return []
  const reason = status
    ? status.reason
    : await findFastPathObstacle({ mode: overlay.fastPath, dataplane: l4lb.dataplane })
  if (status ? status.state === 'on' : reason === undefined) {
    const { containers = 0, skippedContainers = 0 } = status ?? {}
    const parts = [
      status ? `on for ${containers} of ${containers + skippedContainers} containers` : 'possible',
      skippedContainers > 0 && 'it skips those with a qdisc or fast-path no',
      reason,
      'FORWARD rules do not see its packets',
    ]
    return [passCheck(check, parts.filter(Boolean).join('; '))]
  }
  const hasFailed = status ? status.state === 'failed' : overlay.fastPath === 'on'
  const hint =
    'Containers stay connected through the slower kernel path. See docs/guides/overlay.md.'
  return [
    hasFailed ? warnCheck(check, `failed: ${reason}`, hint) : passCheck(check, `off: ${reason}`),
  ]
}

async function checkDaemon({ api }: DaemonConfig): Promise<DoctorResult[]> {
  const check = `daemon at ${api.listen}`
  try {
    await fetchApi(api.listen, '/healthz')
    return [passCheck(check, 'runs')]
  } catch (error) {
    const found = await tryBindTcp(api.listen)
    return found === undefined
      ? [warnCheck(check, 'does not run; the port is free', 'Start navstar agent.')]
      : [failCheck(check, `${errorMessageOf(error)}; ${found}`, 'Choose another --admin-listen.')]
  }
}

async function checkDnsAddresses(
  { dns, gossip }: DaemonConfig,
  running: StatusView | undefined,
): Promise<DoctorResult[]> {
  // `navstar-dns` keeps answering while the daemon is down.
  const addresses = running?.dns.addresses ?? (await readDnsListeners(dns, gossip.stateDirectory))
  const listening = addresses.filter(({ state }) => state === 'listening')
  return Promise.all(
    dns.listen.map(async (address) => {
      const check = `DNS at ${address}`
      if (listening.some((each) => each.address === address))
        return passCheck(check, running ? 'answered by the daemon' : 'answered by navstar-dns')
      const found = await tryBindTcp(address)
      if (found === undefined) return passCheck(check, 'can be bound')
      const isGiven = RESOLVER_IPS.some((own) => own === hostOf(address))
      if (isGiven && hostOf(address).includes(':') && (await tryBindTcp('[::1]:0')) !== undefined)
        return passCheck(check, 'not used, because IPv6 is disabled on this host')
      if (isGiven && found.includes('EADDRNOTAVAIL'))
        return passCheck(check, 'the daemon will add this address to the host')
      return failCheck(
        check,
        found,
        found.includes('EADDRINUSE')
          ? "Find the process: ss -lntup 'sport = 53'. If it is navstar-dns, leave it running; otherwise set --dns-listen."
          : 'Add the address to this host, or set --dns-listen.',
      )
    }),
  )
}

async function checkResolver({ dns }: DaemonConfig): Promise<DoctorResult[]> {
  const check = 'host resolver'
  if (await isNavstarHostResolver(dns)) return [passCheck(check, 'navstar is the resolver')]
  const hint =
    'Run navstar host resolver install --yes, or processes of this host cannot resolve VIPs.'
  return [warnCheck(check, 'navstar is not the resolver', hint)]
}

async function checkMesos({ mesos }: DaemonConfig): Promise<DoctorResult[]> {
  if (mesos.agentUrl === undefined)
    return [passCheck('Mesos agent', 'none on this node (--mesos none)')]
  const ignored: DoctorResult[] = []
  const onUntrusted = ({ message, hint }: { message: string; hint: string }) =>
    ignored.push(warnCheck('Mesos agent', message, hint))
  const url =
    mesos.agentUrl === 'auto'
      ? await findAgentUrl(mesos, silentLog, '/', onUntrusted)
      : mesos.agentUrl
  if (url === undefined && ignored.length > 0) return ignored.slice(0, 1)
  if (url === undefined) return [passCheck('Mesos agent', 'none found on this node')]
  const check = `Mesos agent at ${redactUrl(url)}`
  try {
    const status = await readStatus(new URL(url), {
      ca: mesos.caPem,
      signal: AbortSignal.timeout(2000),
    })
    return [passCheck(check, `answers (HTTP ${status})`)]
  } catch (error) {
    const hint = 'Is mesos-agent running? Set --mesos; none where no agent runs by design.'
    return [failCheck(check, errorMessageOf(error), hint)]
  }
}

function hostOf(text: string): string {
  return parseEndpoint(text, DNS_PORT)?.address ?? text
}

const FIREWALL_CHECK = 'forwarded packets'

/**
 * Inspects every third-party firewall chain that the packets of containers traverse. A chain that drops by
 * default, such as Docker's, cuts off overlay containers unless it has navstar's accept rules.
 *
 * @param run executes `iptables` and `nft`; by default they run on this host
 */
export async function checkFirewalls(
  ...run: Parameters<typeof findDenyChains>
): Promise<readonly DoctorResult[]> {
  try {
    const closed = await findDenyChains(...run)
    if (closed.length === 0) return [passCheck(FIREWALL_CHECK, 'dropped by no firewall')]
    return closed.map(({ name, role, hasAcceptRules }) => {
      const [check, traffic] =
        role === 'forward'
          ? [FIREWALL_CHECK, 'overlay networks and VIPs']
          : ['local containers', 'DNS queries and connections to VIPs']
      if (hasAcceptRules) return passCheck(check, `${name} lets ${traffic} through`)
      const hint = `Start navstar agent: it adds the accept rules that ${traffic} need.`
      return warnCheck(check, `${name} drops packets by default`, hint)
    })
  } catch {
    const found = 'not checked: neither iptables nor nft could be run'
    return [warnCheck(FIREWALL_CHECK, found, 'Install nftables to have it checked.')]
  }
}
