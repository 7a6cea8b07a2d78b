/**
 * The interface for reading and writing the network sysctls of one namespace. `namespace.ts`
 * implements it.
 *
 * **Source:** `Documentation/networking/ip-sysctl.rst`, `Documentation/networking/ipvs-sysctl.rst`
 */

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
