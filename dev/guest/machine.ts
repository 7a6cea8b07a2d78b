/** The parameters from which a guest's command line is built. */
export interface Machine {
  readonly runDirectory: string
  readonly initramfs: string
  readonly memoryMib: number
  readonly hasVirtualClock: boolean
}
