/** The result type of `navstar doctor`, and the socket and HTTP probes that its checks share. */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { createServer, type Server } from 'node:net'
import { errorMessageOf } from '../base/errors.ts'
import { DNS_PORT } from '../dns/config.ts'
import { type Endpoint, parseEndpoint } from '../model/endpoint.ts'
import { isIpv4 } from '../model/ip.ts'

/**
 * The result of one check of `navstar doctor`. The verdict `warn` means that navstar can run, but
 * some features will not work.
 */
export interface DoctorResult {
  readonly check: string
  readonly verdict: 'pass' | 'warn' | 'fail'
  /** The check's observation, for example `eth0 has MTU 1500, datagrams need 1428`. */
  readonly found: string
  /** Advice for the operator. A check that passed usually has none. */
  readonly hint?: string
}

export function passCheck(check: string, found: string): DoctorResult {
  return { check, verdict: 'pass', found }
}

export function warnCheck(check: string, found: string, hint: string): DoctorResult {
  return { check, verdict: 'warn', found, hint }
}

export function failCheck(check: string, found: string, hint: string): DoctorResult {
  return { check, verdict: 'fail', found, hint }
}

/** Tries to bind a TCP address (default port 53). Returns the error, or undefined on success. */
export async function tryBindTcp(text: string): Promise<string | undefined> {
  const endpoint = parseEndpoint(text, DNS_PORT)
  if (endpoint === undefined) return 'not an address'
  return awaitBindError(createServer().listen(endpoint.port, endpoint.address))
}

/** Tries to bind a UDP address. Returns the error message, or undefined on success. */
export async function tryBindUdp({ address, port }: Endpoint): Promise<string | undefined> {
  const socket = createSocket(isIpv4(address) ? 'udp4' : 'udp6')
  return awaitBindError(socket.bind(port, address))
}

async function awaitBindError(listener: Server | Socket): Promise<string | undefined> {
  try {
    await once(listener, 'listening')
  } catch (error) {
    return errorMessageOf(error)
  }
  listener.close()
  await once(listener, 'close')
  return undefined
}
