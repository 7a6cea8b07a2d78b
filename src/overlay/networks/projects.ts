/** Edits the manifest so that a Compose project has exactly the networks that it needs (ADR 46). */
import { hash } from 'node:crypto'
import { NavstarError } from '../../base/errors.ts'
import {
  type Cidr,
  cidrsOverlap,
  findUsedParts,
  formatCidr,
  type RangeInUse,
} from '../../model/cidr.ts'
import { toDnsLabel } from '../../model/dns-name.ts'
import { type Network, subnetCidrsOf } from '../../model/network.ts'
import type { NetworkJson } from '../config.ts'
import {
  addNetwork,
  type Manifest,
  type ManifestRules,
  requireNetworkSpec,
  updateNetwork,
} from './registry.ts'

/** A network that a project needs. It is isolated, and the daemon chooses its address range. */
export interface ProjectNetwork extends Pick<NetworkJson, 'name' | 'allow' | 'internal'> {
  readonly project: NonNullable<NetworkJson['project']>
  readonly ipv6?: boolean
}

export interface ProjectRequest {
  readonly name: string
  readonly networks: readonly ProjectNetwork[]
  /** Removes a project even if containers use its networks. */
  readonly isForced?: boolean
}

/** The addresses from which new networks take their ranges. */
export interface ProjectSpace {
  /** The value of `project-range`. */
  readonly range: Cidr
  readonly nodeCount: number
  readonly inUse: readonly RangeInUse[]
}

interface ProjectRules extends ManifestRules {
  readonly space: ProjectSpace
  /** Returns true if an earlier network of the project must stay. */
  isKept(network: Network): boolean
}

/** A network has a subnet for twice as many nodes as the cluster has, and for at least this many. */
const MIN_SUBNETS = 32

/**
 * An existing network keeps its range, and the settings that an operator has added.
 *
 * @throws NavstarError `NETWORK_EXISTS`, `NETWORK_INVALID`, `PROJECT_RANGE_EXHAUSTED`
 */
export function withProject(
  manifest: Manifest,
  request: ProjectRequest,
  rules: ProjectRules,
): Manifest {
  const all = [...manifest.networks.values()]
  assertDistinct(request, all)
  const isWanted = (name: string) => request.networks.some((each) => each.name === name)
  let next = all
    .filter(({ name, project }) => project?.name === request.name && !isWanted(name))
    .filter((network) => !rules.isKept(network))
    .reduce((left, { name }) => left.without(name), manifest)
  for (const { ipv6, allow = [], internal = false, ...wanted } of request.networks) {
    const existing = [...next.networks.values()].find(({ name }) => name === wanted.name)
    const [range4] = existing?.ranges ?? []
    const cidr =
      range4?.cidr ?? chooseRange(wanted.name, [...all, ...next.networks.values()], rules)
    const subnets = [`${formatCidr(cidr)}/${range4?.blockLength ?? subnetLengthOf(rules.space)}`]
    const json = {
      ...wanted,
      subnets: ipv6 ? [...subnets, deriveIpv6Range(wanted.name)] : subnets,
      allow: [...allow, ...(existing?.allows?.filter((name) => !isWanted(name)) ?? [])],
      isolated: true,
      internal,
    }
    const attempt = `add network ${wanted.name}`
    if (existing !== undefined && existing.project?.name !== request.name)
      throw new NavstarError('NETWORK_EXISTS', { attempt })
    next = existing
      ? updateNetwork(next, json, rules)
      : addNetwork(next, requireNetworkSpec(json, attempt), rules)
  }
  return next
}

/** The VIPs of `my_app` and `my-app` would have the same names. */
function assertDistinct({ name, networks }: ProjectRequest, all: readonly Network[]): void {
  const rival = all
    .map(({ project }) => project?.name ?? name)
    .find((other) => other !== name && toDnsLabel(other) === toDnsLabel(name))
  if (rival === undefined || networks.length === 0) return
  throw new NavstarError('PROJECT_INVALID', {
    attempt: `add project ${name}`,
    cause: `its VIPs would have the same names as those of project ${rival}`,
    hint: 'Choose another name with --project-name, or with `name:` in the Compose file.',
  })
}

/** A node gets 125 addresses, or 29 if the operator has given navstar only a small block. */
function subnetLengthOf({ range }: ProjectSpace): number {
  return range.prefixLength <= 15 ? 25 : 27
}

function chooseRange(name: string, networks: readonly Network[], rules: ProjectRules): Cidr {
  const { range, nodeCount, inUse } = rules.space
  const subnetCount = Math.max(MIN_SUBNETS, 2 * nodeCount)
  const blockLength = subnetLengthOf(rules.space) - Math.ceil(Math.log2(subnetCount))
  const taken = [...networks.flatMap(({ ranges }) => ranges), ...rules.reserved]
  const count = Math.floor(2 ** (blockLength - range.prefixLength))
  for (let index = 0; index < count; index++) {
    const [cidr = range] = subnetCidrsOf({ ranges: [{ cidr: range, blockLength }] }, index)
    const isTaken = taken.some((each) => cidrsOverlap(each.cidr, cidr))
    if (!isTaken && findUsedParts(cidr, inUse).length === 0) return cidr
  }
  throw new NavstarError('PROJECT_RANGE_EXHAUSTED', {
    attempt: `add network ${name}`,
    cause: `project-range ${formatCidr(range)} has no free /${blockLength}`,
  })
}

/** Returns a unique local range (RFC 4193) that is the same each time the network is created. */
function deriveIpv6Range(name: string): string {
  const digits = `fd${hash('sha256', name).slice(0, 10)}`
  return `${digits.replaceAll(/.{4}/g, '$&:')}:/64/80`
}
