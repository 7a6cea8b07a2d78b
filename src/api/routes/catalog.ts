/**
 * The routes of the catalog's listener: the part of Nomad's service API that Traefik's Nomad provider
 * polls, and two lists for Prometheus. No other listener has them, because labels can hold secrets.
 *
 * **Source:** Traefik `pkg/provider/nomad/nomad.go`; Nomad `api/services.go`; Prometheus `discovery/http`
 */
import { NavstarError } from '../../base/errors.ts'
import type { Catalog } from '../../catalog/catalog.ts'
import type { NodeId } from '../../model/node.ts'
import { parsePort } from '../../model/port.ts'
import { formatEndpoint } from '../../model/vip.ts'
import { type ApiRoutes, RawResponse } from '../route.ts'

/** Nomad's client library rejects a response without these. */
const NOMAD_HEADERS = {
  'x-nomad-index': '1',
  'x-nomad-lastcontact': '0',
  'x-nomad-knownleader': 'true',
}

export function catalogRoutes(catalog: Catalog, hostNameOf: (node: NodeId) => string): ApiRoutes {
  return {
    '/v1/services': (query) => {
      const routes = [...catalog.listRoutes().values()]
      const Services = routes.map(({ name, tags }) => ({ ServiceName: name, Tags: tags }))
      return toNomadResponse(query, [{ Namespace: 'default', Services }])
    },
    '/v1/service/{name}': (query) => {
      const name = query.get('name') ?? ''
      const instances = catalog.listInstances(name).map(({ address, port, tags }) => ({
        ID: formatEndpoint({ address, port }),
        ServiceName: name,
        Namespace: 'default',
        Address: address,
        Port: port,
        Tags: tags,
      }))
      return toNomadResponse(query, instances)
    },
    // If an event stream breaks, Traefik reloads in a tight loop. After a refusal, it backs off.
    '/v1/event/stream': refuseWatch,
    '/v1/prometheus/nodes': (query) => {
      const port = parsePort(query.get('port') ?? '')
      const cause = 'add the port to scrape, such as ?port=62443'
      if (port === undefined)
        throw new NavstarError('ADMIN_REQUEST_INVALID', { attempt: 'list nodes', cause })
      return catalog.listMembers().map(({ id, endpoint: { address } }) => ({
        targets: [formatEndpoint({ address, port })],
        labels: toMetaLabels({ node: hostNameOf(id) }),
      }))
    },
    '/v1/prometheus/tasks': () =>
      catalog.listTargets().map(({ endpoint, task, namespace, node, labels }) => {
        const { 'prometheus.io/path': path, 'prometheus.io/scheme': scheme } = labels
        return {
          targets: [endpoint],
          labels: {
            ...toMetaLabels({ task, namespace, node: hostNameOf(node) }),
            ...toMetaLabels(labels, 'label_'),
            ...(path && { __metrics_path__: path }),
            ...(scheme === 'https' && { __scheme__: scheme }),
          },
        }
      }),
  }
}

/** A client of a blocking query would take an immediate response for a change, and never pause. */
function toNomadResponse(query: URLSearchParams, body: unknown): RawResponse {
  if (Number(query.get('index')) > 0) refuseWatch()
  return new RawResponse(JSON.stringify(body), NOMAD_HEADERS)
}

function refuseWatch(): never {
  throw new NavstarError('ADMIN_REQUEST_INVALID', {
    attempt: 'watch the catalog',
    cause: 'it can only be polled',
    hint: 'Replace providers.nomad.watch with providers.nomad.refreshInterval=2s.',
  })
}

/** One invalid label name would make Prometheus reject the whole list. */
function toMetaLabels(
  labels: Readonly<Record<string, string>>,
  prefix = '',
): Record<string, string> {
  const toName = (key: string) => `__meta_navstar_${prefix}${key.replaceAll(/\W/g, '_')}`
  return Object.fromEntries(Object.entries(labels).map(([key, value]) => [toName(key), value]))
}
