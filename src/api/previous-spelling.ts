/**
 * Some JSON fields of the API were renamed after the previous navstar release. This file translates
 * responses between the old and the new field names. Nodes use the old names when they relay
 * responses to each other, because every release understands them. The CLI also needs the
 * translation when it calls an older daemon during an upgrade or rollback. Delete this file one
 * release after the renaming.
 */
import { toLegacyErrorCode, translateLegacyErrorCode } from '../base/error-codes.ts'

/** Describes JSON fields or field values that were renamed since the previous release. */
interface Rename {
  /**
   * The dot-separated JSON path of the objects that contain renamed fields. If the path leads to an
   * array, every element is translated.
   */
  readonly at: string
  /** Maps each JSON field name of the previous navstar release to its current name. */
  readonly fields?: NameMap
  /** For JSON fields with renamed enum values: maps each old value to the current one. */
  readonly values?: Readonly<Record<string, NameMap>>
}

type NameMap = Readonly<Record<string, string>>
type Spelling = 'current' | 'previous'

const DATAPLANE = { plane: 'dataplane' }
const REASON = { why: 'reason' }
const MEMBER_STATES = { doubted: 'suspect' }
const BACKEND_STATES = { in: 'active', out: 'inactive' }
const ATTEMPTS = { requestsPerSecond: 'attemptsPerSecond' }

const MISSING: Rename = { at: 'missing', fields: REASON }
const EVENTS: Rename = { at: 'events', fields: { isTrouble: 'isWarning' } }
const VIPS: readonly Rename[] = [
  { at: '', fields: DATAPLANE },
  { at: 'vips', fields: { isFormer: 'isPrevious' } },
]

const serviceRenames = (at: string): readonly Rename[] => [
  { at, fields: REASON, values: { health: { hurt: 'degraded' } } },
  { at: `${at}.backends`, fields: BACKEND_STATES },
]
const trafficRenames = (...places: string[]) => places.map((at) => ({ at, fields: ATTEMPTS }))

/** The renamed JSON fields in the response of each API path below `/v1/navstar/`. */
const RENAMES: Readonly<Record<string, readonly Rename[]>> = {
  status: [
    { at: '', fields: DATAPLANE },
    { at: 'gossip', fields: { note: 'reason' } },
    { at: 'gossip.members', fields: MEMBER_STATES },
  ],
  ready: [{ at: '', fields: DATAPLANE }],
  plan: [{ at: '', fields: DATAPLANE }],
  vips: VIPS,
  'vips/show': [
    ...VIPS,
    { at: 'vips.backends', fields: REASON, values: { state: BACKEND_STATES } },
  ],
  dataplane: [
    { at: '', fields: { why: 'reason', planes: 'dataplanes' } },
    { at: 'dataplanes', fields: { lacks: 'unsupported' } },
  ],
  'dataplane/switch': [{ at: '', fields: { note: 'reason' } }],
  nodes: [
    { at: 'nodes', fields: { heldVersion: 'replicatedVersion' }, values: { state: MEMBER_STATES } },
  ],
  'networks/show': [{ at: 'nodes', fields: { blocks: 'leases' } }],
  'dns/query': [
    { at: '', fields: { decider: 'matchedRule', asked: 'upstreams' } },
    {
      at: 'upstreams',
      fields: { tookMs: 'durationMs' },
      values: { outcome: { silent: 'timeout' } },
    },
  ],
  explain: [
    { at: '', fields: REASON },
    { at: 'destinations', fields: REASON },
  ],
  'mesos/tasks': [
    { at: 'tasks', fields: { stated: 'published' } },
    { at: 'tasks.agent.ports', fields: REASON },
  ],
  cluster: [
    { at: '', fields: { hurt: 'degraded' } },
    { at: 'nodes', fields: { silent: 'unreachable' } },
    { at: 'services', fields: { hurt: 'degraded' } },
    { at: 'backends', fields: BACKEND_STATES },
    ...serviceRenames('degraded'),
    EVENTS,
  ],
  'cluster/services': [
    ...serviceRenames('services'),
    ...trafficRenames('traffic', 'services.traffic'),
    MISSING,
  ],
  'cluster/services/show': [
    ...serviceRenames('service'),
    { at: 'backends', fields: REASON, values: { state: BACKEND_STATES } },
    ...trafficRenames('traffic', 'backends.traffic', 'clients.traffic'),
    EVENTS,
    MISSING,
  ],
  'cluster/history': [...trafficRenames(''), MISSING],
  'cluster/nodes': [{ at: 'nodes', fields: DATAPLANE, values: { state: MEMBER_STATES } }],
  'cluster/drains': [MISSING],
}

const PREFIX = '/v1/navstar/'

/** Maps the API paths of the previous release to their current names. */
export const RENAMED_API_PATHS: ReadonlyMap<string, string> = new Map([
  [`${PREFIX}plane`, `${PREFIX}dataplane`],
  [`${PREFIX}plane/switch`, `${PREFIX}dataplane/switch`],
])

/**
 * Returns a copy of an API response with the field names, values and error codes of the current or
 * the previous release, as `to` selects. The input may come from either release. The order of
 * fields is preserved.
 *
 * @param path the request's current path, with or without a query
 */
export function translateApiResponseForRelease(
  path: string,
  response: unknown,
  to: Spelling,
): unknown {
  const [pathname = ''] = path.split('?')
  if (!pathname.startsWith(PREFIX)) return response
  const renames = RENAMES[pathname.slice(PREFIX.length)] ?? []
  const translate = (value: unknown, at: string): unknown => {
    if (Array.isArray(value)) return value.map((each) => translate(each, at))
    if (typeof value !== 'object' || value === null) return value
    const { fields = {}, values = {} } = renames.find((each) => each.at === at) ?? {}
    const entries = Object.entries(value).map(([key, field]) => {
      const current = translateName(fields, key, 'current')
      const translated =
        typeof field === 'string'
          ? translateText(field, key, values, to)
          : translate(field, at === '' ? current : `${at}.${current}`)
      return [translateName(fields, key, to), translated]
    })
    return Object.fromEntries(entries)
  }
  // Serializing and parsing the response converts class instances to plain JSON values.
  return translate(JSON.parse(JSON.stringify(response ?? null)), '')
}

function translateText(
  text: string,
  key: string,
  values: Readonly<Record<string, NameMap>>,
  to: Spelling,
): string {
  if (key !== 'code') return translateName(values[key] ?? {}, text, to)
  return to === 'current' ? translateLegacyErrorCode(text) : toLegacyErrorCode(text)
}

/**
 * Translates one JSON field name or value to the spelling of the current or the previous release. A
 * name that is the same in both releases is returned unchanged.
 */
function translateName(names: NameMap, name: string, to: Spelling): string {
  const pair = Object.entries(names).find((each) => each.includes(name))
  return pair?.[to === 'current' ? 1 : 0] ?? name
}
