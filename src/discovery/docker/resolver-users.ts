/**
 * Lists the containers and networks that a change of the host's resolv.conf affects. An engine copies
 * the host's name servers into a container once, when the container starts. `navstar setup` and its
 * undo use this list to name the containers that need a restart.
 */
import * as v from 'valibot'
import { findJson, listContainers, listNetworks } from './api.ts'

const resolverSettingsSchema = v.object({
  Name: v.string(),
  ResolvConfPath: v.optional(v.string(), ''),
  State: v.object({ StartedAt: v.string() }),
  HostConfig: v.object({
    NetworkMode: v.nullish(v.string()),
    Dns: v.nullish(v.array(v.string()), []),
  }),
})

/** The Docker objects that a change of the host's resolv.conf affects. */
export interface ResolverUsers {
  /** The running containers that have a network and took their name servers from the host. */
  readonly containers: readonly {
    readonly name: string
    readonly startedWallMs: number
    /** The container's resolv.conf, as a path on the host. */
    readonly resolvConfPath: string
  }[]
  /** The macvlan and ipvlan networks, whose containers cannot reach their host. */
  readonly detachedNetworks: readonly { readonly name: string; readonly driver: string }[]
}

/** Asks Docker for the containers and networks that depend on the host's resolv.conf. */
export async function readResolverUsers(socketPath: string): Promise<ResolverUsers> {
  const docker = { socketPath, signal: new AbortController().signal }
  const containers: ResolverUsers['containers'][number][] = []
  for (const { Id } of await listContainers(docker)) {
    const found = await findJson(docker, `/containers/${Id}/json`, resolverSettingsSchema)
    if (!found || found.HostConfig.NetworkMode === 'none' || found.HostConfig.Dns.length > 0)
      continue
    containers.push({
      name: found.Name.replace(/^\//, ''),
      // biome-ignore lint/style/noRestrictedGlobals: this parses a timestamp, and reads no clock.
      startedWallMs: Date.parse(found.State.StartedAt),
      resolvConfPath: found.ResolvConfPath,
    })
  }
  const detachedNetworks = (await listNetworks(docker))
    .filter(({ Driver }) => Driver === 'macvlan' || Driver === 'ipvlan')
    .map(({ Name, Driver }) => ({ name: Name, driver: Driver }))
  return { containers, detachedNetworks }
}
