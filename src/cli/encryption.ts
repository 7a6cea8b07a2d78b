/** The part of `navstar init` that decides on encryption, and waits until it is on. */
import type { StatusView } from '../api/routes/status-view.ts'
import { NavstarError } from '../base/errors.ts'
import type { OptionTexts } from '../config/cluster.ts'
import { cidrContains, PRIVATE_RANGES } from '../model/cidr.ts'
import type { Ip } from '../model/ip.ts'
import { findWireguard } from '../overlay/overlay.ts'
import { callDaemonApi, type ParsedArgs } from './command.ts'
import { type HostState, waitFor } from './enroll.ts'

const TIMEOUT_MS = 30_000

/** True for the addresses of RFC 1918, RFC 6598 and RFC 4193. */
function isPrivateAddress(address: Ip): boolean {
  return PRIVATE_RANGES.some(
    ({ name, cidr }) => /^(private|shared) /.test(name) && cidrContains(cidr, address),
  )
}

/**
 * Returns the option that turns encryption on, or none. Warns if a public address is left without it.
 * A member is never encrypted by default, because its peers may not be ready.
 *
 * @param address this node's address, if it is known
 * @throws NavstarError `USAGE_INVALID`, or `ENCRYPTION_UNSUPPORTED` if `--encrypt` cannot be followed
 */
export async function chooseEncryption(
  { config, status, clusterId }: HostState,
  address: Ip | undefined,
  { switches }: ParsedArgs,
): Promise<OptionTexts> {
  const isOn =
    config.overlay.encrypt === 'on' || (status?.overlay?.encryption?.state ?? 'off') !== 'off'
  const isDeclined = switches.has('no-encrypt')
  if (isDeclined) assertDeclinable(isOn, switches)
  const isAvailable = (await findWireguard()) !== undefined
  if (switches.has('encrypt')) {
    if (isAvailable) return { encrypt: 'on' }
    throw new NavstarError('ENCRYPTION_UNSUPPORTED', { attempt: 'use --encrypt' })
  }
  if (isOn || address === undefined || isPrivateAddress(address)) return {}
  if (isAvailable && !isDeclined && clusterId === undefined) return { encrypt: 'on' }
  const install = isAvailable ? '' : 'apt install wireguard-go; '
  console.log(
    `warning: ${address} is a public address, and traffic between the hosts is not encrypted. To encrypt it, run: ${install}navstar init --encrypt\n`,
  )
  return {}
}

function assertDeclinable(isOn: boolean, switches: ParsedArgs['switches']): void {
  if (!isOn && !switches.has('encrypt')) return
  throw new NavstarError('USAGE_INVALID', {
    attempt: 'use --no-encrypt',
    cause: isOn ? 'encryption is on, and cannot be turned off' : 'it contradicts --encrypt',
    hint: 'Repeat the command without --no-encrypt.',
  })
}

/** @throws NavstarError `JOIN_INCOMPLETE` with the nodes that are not ready */
export async function awaitEncryption(
  args: ParsedArgs,
  { hasTraffic }: { hasTraffic: boolean },
): Promise<void> {
  await waitFor('encryption', TIMEOUT_MS, async () => {
    const { overlay, problems } = await callDaemonApi<StatusView>(args, 'status')
    const problem = problems.find(({ code }) => code.startsWith('ENCRYPTION_'))
    return problem ?? (overlay?.encryption?.state === 'on' ? undefined : 'it is not on yet')
  })
  console.log(
    'Traffic between the hosts is encrypted. They need UDP port 64001 open to each other.',
  )
  if (hasTraffic)
    console.log(
      'Older connections from a host or docker0 through a VIP to a host’s port stay in plain text. Restart such clients.',
    )
}
