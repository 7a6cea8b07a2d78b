/** Reads and changes a WireGuard device, which is either the kernel's or a TUN device of `wireguard-go`. */
import { existsSync } from 'node:fs'
import { systemClock } from '../base/clock.ts'
import type { Cidr } from '../model/cidr.ts'
import { WIREGUARD_LINK } from '../model/network.ts'
import type { NativeAddon } from './native.ts'
import { readKernel, runKernelWrite } from './operation.ts'
import type { Link } from './routes.ts'

/** A key is 32 bytes: in hexadecimal here, and an array of numbers in the addon's JSON. */
export interface WireguardDevice {
  readonly privateKey?: string
  readonly port?: number
  readonly peers: readonly WireguardPeer[]
}

export interface WireguardPeer {
  readonly publicKey: string
  /** For example `10.0.0.2:64001` or `[fd00::2]:64001`. */
  readonly endpoint?: string
  /** A change adds them to the present ones. */
  readonly allowedIps?: readonly Cidr[]
  /** Only in a change: first removes the present allowed IPs, which interrupts their traffic. */
  readonly replacesAllowedIps?: boolean
  readonly keepaliveSeconds?: number
  /** Only in a read: a handshake has succeeded at some time. */
  readonly hasHandshake?: boolean
  /** Only in a change. */
  readonly isRemoved?: boolean
}

export interface WireguardApi {
  /** Returns true if the kernel has WireGuard, whose module it then loads. */
  isInKernel(): Promise<boolean>
  /** @throws NavstarError `KERNEL_READ_FAILED` */
  read(link: Link): Promise<WireguardDevice>
  /** Leaves absent settings and unlisted peers unchanged. @throws NavstarError `KERNEL_OPERATION_FAILED` */
  change(link: Link, change: WireguardDevice): Promise<void>
}

const KEY_FIELDS = ['privateKey', 'publicKey']
/** The addon would wait forever for a `wireguard-go` that hangs. */
const TIMEOUT_MS = 10_000

export function wrapWireguard(
  native: Awaited<ReturnType<NativeAddon['NetworkNamespace']['open']>>,
): WireguardApi {
  return {
    isInKernel: () => native.hasWireguard(),
    read: ({ name, kind }) =>
      readKernel(`the WireGuard device ${name}`, async () =>
        JSON.parse(await withTimeout(native.wireguardRead(name, kind === 'tun')), (field, value) =>
          value && KEY_FIELDS.includes(field)
            ? Buffer.from(value).toString('hex')
            : (value ?? undefined),
        ),
      ),
    change: ({ name, kind }, change) => {
      const text = JSON.stringify(change, (field, value) =>
        KEY_FIELDS.includes(field) ? [...Buffer.from(value, 'hex')] : value,
      )
      return runKernelWrite(`configure ${name}`, () =>
        withTimeout(native.wireguardChange(name, kind === 'tun', text)),
      )
    },
  }
}

function withTimeout<T>(request: Promise<T>): Promise<T> {
  const { promise, reject } = Promise.withResolvers<never>()
  const cancel = systemClock.after(TIMEOUT_MS, () => reject(new Error('it does not answer')))
  return Promise.race([request, promise]).finally(cancel)
}

/** True if this host has begun to encrypt. The link also exists while the daemon is down. */
export function hasWireguardLink(): boolean {
  return existsSync(`/sys/class/net/${WIREGUARD_LINK}`)
}
