/**
 * Asks a link who uses an IP address, and announces that this host does.
 *
 * **Source:** RFC 826, RFC 5227 section 2.3, RFC 4861 sections 4.3, 4.4 and 7.2.6
 */
import { NavstarError } from '../base/errors.ts'
import { type Ip, isIpv4 } from '../model/ip.ts'
import type { Mac } from '../model/mac.ts'
import { loadAddon } from './native.ts'
import { addressToHex } from './nftables-sets.ts'

/** This host's end of a link. */
export interface Attachment {
  readonly index: number
  readonly mac: Mac
  /** The source of probes. With the unspecified address, they would disturb a booting owner. */
  readonly source: Ip
}

export interface NeighbourSocket {
  /** Both go to every machine, or only to the one with the MAC address `to`. */
  probe(to?: Mac): void
  announce(to?: Mac): void
  /** Returns the machines that have used the address since the last call. */
  readSenders(): readonly Mac[]
  close(): void
}

const ALL_NODES = 'ff020000000000000000000000000001'
const SOLICITED_NODE_PREFIX = 'ff0200000000000000000001ff'

/** @throws NavstarError `KERNEL_OPERATION_FAILED` */
export function openNeighbourSocket(link: Attachment, address: Ip): NeighbourSocket {
  const socket = open(link.index, address)
  const [mac, source, target] = [toHex(link.mac), addressToHex(link.source), addressToHex(address)]
  const send = (frame: string) => socket.send(Buffer.from(frame, 'hex'))
  const sendArp = (sender: string, to = 'ffffffffffff') =>
    send(`${to}${mac}08060001080006040001${mac}${sender}000000000000${target}`)
  const sendNdp = (ends: readonly [string, string], message: string, to?: string) =>
    send(`${to ?? `3333${ends[1].slice(-8)}`}${mac}86dd${encodeIcmpv6(ends, message)}`)
  return {
    probe: (owner) => {
      const to = owner && toHex(owner)
      if (isIpv4(address)) return sendArp(source, to)
      const destination = to ? target : SOLICITED_NODE_PREFIX + target.slice(-6)
      sendNdp([source, destination], `8700000000000000${target}0101${mac}`, to)
    },
    announce: (receiver) => {
      const to = receiver && toHex(receiver)
      if (isIpv4(address)) sendArp(target, to)
      else sendNdp([target, ALL_NODES], `8800000020000000${target}0201${mac}`, to)
    },
    readSenders: () => socket.readSenders() as Mac[],
    close: () => socket.close(),
  }
}

function open(index: number, address: Ip) {
  try {
    return loadAddon().NeighbourSocket.open(index, address)
  } catch (cause) {
    const attempt = `open a packet socket for ${address}`
    throw new NavstarError('KERNEL_OPERATION_FAILED', { attempt, cause })
  }
}

/** Adds the IPv6 header to a message in hexadecimal, and fills in its checksum (RFC 4443 section 2.3). */
function encodeIcmpv6(ends: readonly [string, string], message: string): string {
  const length = toWord(message.length / 2)
  const words = `${ends.join('')}${length}003a${message}`.match(/.{4}/g) ?? []
  const sum = words.reduce((total, word) => total + Number.parseInt(word, 16), 0)
  const checksum = toWord(0xffff - (((sum - 1) % 0xffff) + 1))
  return `60000000${length}3aff${ends.join('')}${message.slice(0, 4)}${checksum}${message.slice(8)}`
}

function toWord(value: number): string {
  return value.toString(16).padStart(4, '0')
}

function toHex(mac: Mac): string {
  return mac.replaceAll(':', '')
}
