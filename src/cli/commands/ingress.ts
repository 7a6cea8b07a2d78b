/** Formats entry hosts, floating addresses and published services. */
import type { IngressView, Publication } from '../../model/ingress.ts'
import { type CliCommand, callDaemonApi } from '../command.ts'
import { formatSection, formatTable } from '../format.ts'
import { runViewCommand, VIEW_FLAGS } from '../watch.ts'

export const ingressCommand: CliCommand = {
  name: 'nodes ingress',
  summary: 'List the entry hosts, their floating addresses and the published services',
  description: 'Exits with 1 if a floating address has no holder.',
  flags: VIEW_FLAGS,
  run: (args) =>
    runViewCommand(args, {
      fetch: () => callDaemonApi<IngressView>(args, 'cluster/ingress'),
      format: formatIngress,
      isHealthy: ({ floating }) => floating.every(({ holder }) => holder !== undefined),
    }),
}

function formatIngress({ entryHosts, floating, publications }: IngressView): string {
  const hosts = entryHosts.map(({ host, state, ports, clients = 'all' }) => [
    host,
    state,
    ports,
    clients,
  ])
  const addresses = floating.map(({ address, holder = 'none', candidates }) => [
    address,
    holder,
    candidates.map(({ host, state }) => `${host} (${state})`).join(', '),
  ])
  const services = [...Map.groupBy(publications, ({ service }) => service)].flatMap(
    ([service, own]) => formatSection(service, formatPublications(own)),
  )
  return [
    ...(hosts.length > 0
      ? formatTable(['entry host', 'state', 'ports', 'clients'], hosts)
      : ['no entry hosts: set publish-ports on the hosts that outside clients connect to']),
    ...formatSection(
      'Floating addresses',
      formatTable(['address', 'holder', 'candidates'], addresses),
    ),
    ...services,
  ].join('\n')
}

/** Says for each entry host where it publishes one service, or why it does not. */
export function formatPublications(publications: readonly Publication[]): string[] {
  return publications.flatMap(({ host, endpoints, refusal, masqueraded }) => {
    const prefix = host && `${host}: `
    const partly = endpoints.length > 0 ? 'not everywhere' : 'not published'
    return [
      ...(endpoints.length > 0 ? [`${prefix}${endpoints.join(', ')}`] : []),
      ...(refusal === undefined ? [] : [`${prefix}${partly}: ${refusal}`]),
      ...masqueraded.map(({ backend, reason }) => `${prefix}${backend} is masqueraded: ${reason}`),
    ]
  })
}
