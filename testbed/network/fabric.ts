/**
 * The network between the hosts: a namespace with a bridge that has one port per host. The port of
 * a powered-off host is down. During a partition each side has its own bridge.
 */
import type { Sandbox } from '../sandbox/layout.ts'
import { addNamespaces, ipIn, setSysctls } from './ip-command.ts'

/** The bridge that connects all hosts while there is no partition. */
export const MAIN_BRIDGE = 'br0'

export async function addFabric({ fabric }: Sandbox): Promise<void> {
  await addNamespaces(fabric)
  await setSysctls(fabric)
  await ipIn(fabric, [
    'link set lo up',
    `link add name ${MAIN_BRIDGE} type bridge`,
    `link set ${MAIN_BRIDGE} up`,
    `address add 10.99.0.254/24 dev ${MAIN_BRIDGE}`,
    `address add fd99::fe/64 dev ${MAIN_BRIDGE} nodad`,
  ])
}

/** Sets the link state of a host's bridge port. */
export async function setPortState(
  { fabric }: Sandbox,
  name: string,
  state: 'up' | 'down',
): Promise<void> {
  await ipIn(fabric, [`link set ${name} ${state}`])
}

/** Partitions the network by moving each side's ports to a separate bridge. */
export async function partitionFabric(
  { fabric }: Sandbox,
  sides: readonly (readonly string[])[],
): Promise<void> {
  const lines = sides.flatMap((_, side) => [
    `link add name ${sideBridge(side)} type bridge`,
    `link set ${sideBridge(side)} up`,
  ])
  const moves = sides.flatMap((names, side) =>
    names.map((name) => `link set ${name} master ${sideBridge(side)}`),
  )
  await ipIn(fabric, [...lines, ...moves])
}

/** Undoes {@link partitionFabric}. */
export async function healFabric(
  { fabric }: Sandbox,
  sides: readonly (readonly string[])[],
): Promise<void> {
  const moves = sides.flat().map((name) => `link set ${name} master ${MAIN_BRIDGE}`)
  const bridges = sides.map((_, side) => `link delete ${sideBridge(side)}`)
  await ipIn(fabric, [...moves, ...bridges])
}

function sideBridge(side: number): string {
  return `side${side + 1}`
}
