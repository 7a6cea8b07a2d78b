/** `navstar services wait` takes the place of Compose's `depends_on` between hosts. */
import type { DnsRecordsView } from '../../api/routes/dns.ts'
import type { VipsView } from '../../api/routes/vips.ts'
import { systemClock } from '../../base/clock.ts'
import { NavstarError } from '../../base/errors.ts'
import { escapeControls, formatList } from '../../base/text.ts'
import type { ServicesView, TaskList } from '../../model/cluster-view.ts'
import { toDnsName } from '../../model/dns-name.ts'
import { VIP_DNS_ZONE } from '../../model/vip.ts'
import {
  CLIENT_FLAGS,
  type CliCommand,
  callDaemonApi,
  loadConfig,
  type ParsedArgs,
} from '../command.ts'
import { withQuery } from '../watch.ts'

const POLL_MS = 500

export const waitCommand: CliCommand = {
  name: 'services wait',
  summary: 'Wait until this host can use a service',
  description: [
    'NAME is a VIP, a container or a service of a Compose project, such as db.shop. A VIP may have a port.',
    'The command returns once an instance runs on any host and has passed its health check, if it has one.',
    '',
    '  timeout 600 navstar services wait db.shop && docker compose up -d web',
  ].join('\n'),
  operands: ['NAME'],
  flags: [
    {
      name: 'backends',
      placeholder: 'COUNT',
      help: 'Wait until the VIP has this many active backends',
      defaultText: '1',
    },
    ...CLIENT_FLAGS.filter(({ name }) => name !== 'json'),
  ],
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const [text = ''] = args.operands
  const [, full = '', port] = /^\/?(.*?)\.?(?::(\d+))?$/s.exec(text.toLowerCase()) ?? []
  const zones = [VIP_DNS_ZONE, (await loadConfig(args)).dns.domain]
  const zone = zones.find((each) => full.endsWith(`.${each}`))
  const name = zone === undefined ? full : full.slice(0, -zone.length - 1)
  const count = parseCount(args)
  const { signal } = new AbortController()
  for (let shown = ''; ; await systemClock.sleep(POLL_MS, { signal })) {
    const { obstacle } =
      (await checkVip(args, name, { port, count: count ?? 1 })) ??
      (count === undefined ? await checkContainers(args, name) : { obstacle: 'it is no VIP yet' })
    if (obstacle === undefined) return 0
    if (obstacle !== shown) console.error(escapeControls(`Waiting for ${text}: ${obstacle}.`))
    shown = obstacle
  }
}

function parseCount({ values: { backends } }: ParsedArgs): number | undefined {
  if (backends === undefined) return undefined
  if (/^[1-9]\d*$/.test(backends)) return Number(backends)
  const [cause, hint] = ['--backends needs a positive number', 'For example: --backends 2']
  throw new NavstarError('USAGE_INVALID', { attempt: 'wait for a service', cause, hint })
}

interface Readiness {
  readonly obstacle?: string
}

/** Returns undefined if the name is no VIP. */
async function checkVip(
  args: ParsedArgs,
  name: string,
  { port, count }: { readonly port: string | undefined; readonly count: number },
): Promise<Readiness | undefined> {
  const q = toDnsName(name)
  const { services } = await callDaemonApi<ServicesView>(args, withQuery('cluster/services', { q }))
  const nameOf = ({ id }: { id: string }) => id.replace(/:\d+(\/udp)?$/, '')
  const named = selectNamed(name, services, (each) =>
    isNamed(nameOf(each), q) ? [nameOf(each)] : [],
  )
  if (named.length === 0) return undefined
  const wanted = named.filter(({ id }) => port === undefined || id.match(/:(\d+)/)?.[1] === port)
  if (wanted.length === 0) return { obstacle: `it has no port ${port}` }
  const active = Math.min(...wanted.map(({ backends }) => backends.active))
  if (active === 0) return { obstacle: 'no backend is ready' }
  if (active < count) return { obstacle: `it has ${active} of ${count} backends` }
  const { vips } = await callDaemonApi<VipsView>(args, 'vips')
  const isServed = wanted.every(({ id }) =>
    vips.some(({ service, state }) => service === id && state === 'served'),
  )
  return isServed ? {} : { obstacle: 'this host does not serve it yet' }
}

async function checkContainers(args: ParsedArgs, name: string): Promise<Readiness> {
  const { tasks } = await callDaemonApi<TaskList>(args, withQuery('cluster/tasks', { q: name }))
  const named = selectNamed(name, tasks, (task) =>
    [task.name, ...(task.aliases ?? [])]
      .map((each) => `${each}.${task.framework}`.toLowerCase())
      .filter((each) => isNamed(each, name)),
  )
  const running = named.filter(({ phase }) => phase === 'running')
  if (running.length === 0) return { obstacle: 'no instance is running' }
  const healthy = running.find(({ health }) => health === 'healthy')
  if (healthy === undefined) return { obstacle: 'no instance has passed its health check' }
  const q = healthy.addresses[0] ?? healthy.host
  const { total } = await callDaemonApi<DnsRecordsView>(args, withQuery('dns/records', { q }))
  return total > 0 ? {} : { obstacle: 'this host does not know its address yet' }
}

/** True if `name` is the full name `db.shop`, or that name without its last label. */
function isNamed(full: string, name: string): boolean {
  return full === name || full.slice(0, full.lastIndexOf('.')) === name
}

/** @throws NavstarError `USAGE_INVALID` if the name has a meaning in several namespaces */
function selectNamed<T>(
  name: string,
  items: readonly T[],
  matchesOf: (item: T) => readonly string[],
): T[] {
  const names = [...new Set(items.flatMap(matchesOf))].sort()
  if (names.length <= 1) return items.filter((item) => matchesOf(item).length > 0)
  throw new NavstarError('USAGE_INVALID', {
    attempt: `wait for ${name}`,
    cause: `it could be ${formatList(names)}`,
    hint: `Name one of them, for example: navstar services wait ${names[0]}`,
  })
}
