/**
 * The interface for reading and writing the network sysctls of one namespace. `namespace.ts`
 * implements it.
 *
 * **Source:** `Documentation/networking/ip-sysctl.rst`, `Documentation/networking/ipvs-sysctl.rst`
 */
import type { RtnetlinkApi } from './routes.ts'

/**
 * Reads and writes network sysctls. Each is named by its path below `/proc/sys/net`, such as
 * `ipv4/vs/conntrack`.
 */
export interface SysctlApi {
  /**
   * Returns the values by name. Sysctls that this kernel does not have are omitted.
   *
   * @throws NavstarError `KERNEL_READ_FAILED`
   */
  read(names: readonly string[]): Promise<ReadonlyMap<string, string>>
  /** Sets one sysctl. @throws NavstarError `KERNEL_OPERATION_FAILED` */
  write(name: string, value: string): Promise<void>
}

/**
 * True if the namespace forwards IPv4 or IPv6 packets that arrive on any link. The global settings
 * are not sufficient, because forwarding can also be enabled for a single link.
 *
 * @throws NavstarError `KERNEL_READ_FAILED`
 */
export async function readForwarding(namespace: {
  readonly sysctls: Pick<SysctlApi, 'read'>
  readonly routes: Pick<RtnetlinkApi, 'links'>
}): Promise<boolean> {
  const isAnySet = async (names: readonly string[]) =>
    [...(await namespace.sysctls.read(names)).values()].some((value) => value !== '0')
  if (await isAnySet(['ipv4/ip_forward', 'ipv6/conf/all/forwarding'])) return true
  const links = (await namespace.routes.links()).filter(({ isLoopback }) => !isLoopback)
  return isAnySet(
    links.flatMap(({ name }) => [
      `ipv4/conf/${name}/forwarding`,
      `ipv6/conf/${name}/force_forwarding`,
    ]),
  )
}
