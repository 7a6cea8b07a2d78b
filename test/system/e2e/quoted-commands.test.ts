/**
 * Executes the commands that hints and manuals quote, on a cluster of two hosts. Each combination of
 * a command and its flags runs once, with the cluster's objects in place of the placeholders.
 *
 * `--yes` is left out, so a disruptive command only previews its change or refuses. Each command
 * also runs in its own mount namespace, which discards changes to the machine's files and hides the
 * machine's systemd and Docker.
 */
import { once } from 'node:events'
import { chown, mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterAll, beforeEach, expect, test } from 'vitest'
import { EXIT_USAGE } from '../../../src/cli/command.ts'
import { Cluster } from '../../../testbed/cluster/cluster.ts'
import type { ClusterHost } from '../../../testbed/host/cluster-host.ts'
import { navstarCommand, quoteCommand, spawnOnHost } from '../../../testbed/host/host-process.ts'
import { createSandbox } from '../../../testbed/sandbox/sandbox.ts'
import { findQuotedCommands, parseQuotedCommand } from '../../cli/quoted-commands.ts'
import { requireFeature } from '../../feature.ts'

const NOBODY = 65534
const PARALLEL_COMMANDS = 3
const PEER = '10.99.0.2'
const CRASH = /UNEXPECTED|^\s+at .*:\d+:\d+|\b(Type|Range|Reference)Error\b|\bundefined\b/m
/** Prose names these commands without their required flags. Other quotations have the flags. */
const NEEDS_FLAGS = ['networks add', 'networks set']
/** These need a package, Docker, a guide’s services or WireGuard. The systemd suite runs them. */
const NEEDS_INSTALLED_HOST =
  /^(host rollback|compose init|services wait (\S+\.(shop|docker)|.*--backends|api)|init .*--encrypt)/

/** `$1` is the sandbox's directory, and `$2` an empty directory in it. */
const ISOLATE = `
  mount -t tmpfs tmpfs "$2"
  cd "$2"
  mkdir run work
  for top in etc opt var/lib; do
    mkdir -p upper/$top scratch/$top
    mount -t overlay overlay -o lowerdir=/$top,upperdir=upper/$top,workdir=scratch/$top /$top
  done
  mkdir -p "run/\${1#/run/}" /etc/navstar
  mount --bind "$1" "run/\${1#/run/}"
  cp -a "$1"/files/. work
  cd work
  mount --no-mtab --rbind ../run /run
  shift 2
  exec "$@"`

interface Invocation {
  readonly source: string
  readonly argv: readonly string[]
  /** A command with `--watch` only reads, so it must not report any error. */
  readonly isQuery: boolean
}

/** Values by the placeholder that a command declares, or by `COMMAND PLACEHOLDER`. */
type Values = Readonly<Record<string, string>>

/** Replaces a placeholder or an example address, and keeps any other argument as it is quoted. */
function substitute(text: string, value: string | undefined): string {
  const isExample = /^[A-Z]{2}|VALUE|^10\.0\.0\.|^9\.|^192\.0\.2\.|^dcos$|^11\.0\.0\.1|…/.test(text)
  return isExample ? (value ?? text) : text
}

async function listInvocations(values: Values): Promise<Invocation[]> {
  const byShape = new Map<string, Invocation>()
  for (const quoted of await findQuotedCommands()) {
    const { source } = quoted
    const parsed = parseQuotedCommand(quoted)
    if (parsed.command === undefined) {
      byShape.set(parsed.argv.join(' '), { source, argv: parsed.argv, isQuery: true })
      continue
    }
    const { name, operands: forms = [''], flags } = parsed.command
    const { operands, values: texts, switches } = parsed.args
    if (NEEDS_INSTALLED_HOST.test(quoted.words.join(' '))) continue
    if (NEEDS_FLAGS.includes(name) && Object.keys(texts).length === 0) continue
    const lookUp = (key = '') => values[`${name} ${key}`] ?? values[key]
    const form = forms
      .map((each) => each.split(' ').filter(Boolean))
      .find((each) => each.length === operands.length)
    const names = [...switches, ...Object.keys(texts)].filter((flag) => flag !== 'yes')
    const argv = [
      ...name.split(' '),
      ...operands.map((text, at) => substitute(text, lookUp(form?.[at]))),
      ...names.flatMap((flag) => {
        const text = texts[flag]
        return text === undefined
          ? `--${flag}`
          : [`--${flag}`, substitute(text, lookUp(`--${flag}`))]
      }),
      // Without a terminal, these two apply their changes without `--yes`.
      ...(['init', 'join'].includes(name) ? ['--dry-run'] : []),
    ]
    const shape = [name, operands.length, ...names.sort()].join(' ')
    const isQuery = flags.some((flag) => flag.name === 'watch')
    if (!byShape.has(shape)) byShape.set(shape, { source, argv, isQuery })
  }
  return [...byShape.values()]
}

/** Runs navstar on a host, isolated from the machine's files. With `typed`, it runs in a terminal. */
async function run(
  host: ClusterHost,
  argv: readonly string[],
  { uid = 0, typed }: { readonly uid?: number; readonly typed?: string | undefined } = {},
): Promise<{ code: number; output: string }> {
  const directory = join(host.statePath, '..')
  const command = [
    ...['unshare', '--mount', 'sh', '-ec', ISOLATE, 'sh', directory, join(directory, 'empty')],
    ...['setpriv', `--reuid=${uid}`, `--regid=${uid}`, '--clear-groups', 'timeout', '60', 'env'],
    `NAVSTAR_STATE_DIRECTORY=${host.statePath}`,
    `NAVSTAR_GOSSIP_KEY_FILE=${join(directory, 'cluster.key')}`,
    `NAVSTAR_CLUSTER_ID=demo-${directory.split('/').at(-1)}`,
    `NAVSTAR_CGROUP=${host.sandbox.cgroup}`,
    `NAVSTAR_BPF_PIN_DIRECTORY=${host.sandbox.pinDirectory}`,
    // Only root can write to the checkout's cache of compiled code, which halves the start-up time.
    ...(uid === 0 ? [] : [`NODE_COMPILE_CACHE=${join(directory, 'cache')}`]),
    ...(typed === undefined
      ? navstarCommand(...argv)
      : ['script', '-qec', quoteCommand(navstarCommand(...argv)), '/dev/null']),
  ]
  const child = spawnOnHost(host.sandbox, command, { stdio: 'capture' })
  child.stdin?.end(typed)
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream?.on('data', (chunk) => (output += chunk))
  const [code] = await once(child, 'close')
  return { code, output }
}

async function forEachInParallel<Item>(
  items: readonly Item[],
  work: (item: Item) => Promise<void>,
): Promise<void> {
  const queue = items.values()
  const drain = async () => {
    for (const item of queue) await work(item)
  }
  await Promise.all(Array.from({ length: PARALLEL_COMMANDS }, drain))
}

/** Starts two hosts with the objects that the manuals use as examples, and returns their values. */
async function openExample(): Promise<{ host: ClusterHost; values: Values }> {
  const { sandbox, close } = await createSandbox(`q${process.pid.toString(36)}`)
  closeSandbox = close
  const cluster = await Cluster.open({
    sandbox,
    hosts: 2,
    backendsPerHost: 0,
    containersPerHost: 2,
    dataplane: 'nftables',
    networks: [{ name: 'db', subnets: ['9.0.0.0/8/24'] }],
  })
  const [host, peer] = [cluster.host('h1'), cluster.host('h2')]
  // A closed port refuses forwarded queries at once.
  await cluster.startDaemons({ flags: ['--dns-upstream', '127.0.0.1:9'] })
  await peer.startBackend(1, { name: 'web', ports: [{ port: 8080, vips: ['/web:80'] }] })
  await peer.startBackend(2, { name: 'db', ports: [{ port: 8080, vips: ['/db:5432'] }] })
  await peer.overlay.attachEmpty('db', 'user')
  await host.waitFor('/v1/navstar/vips', (text) => text.includes('web.') && text.includes('db.'))

  const files = join(sandbox.stateDirectory, 'files')
  for (const name of ['files', 'empty', 'cache']) await mkdir(join(sandbox.stateDirectory, name))
  await chown(join(sandbox.stateDirectory, 'cache'), NOBODY, NOBODY)
  const [created, spare] = await Promise.all([
    run(host, ['cluster', 'tokens', 'create']),
    run(host, ['cluster', 'tokens', 'create']),
  ])
  const [token = ''] = /nvs1\/\S+/.exec(created.output) ?? []
  const [spareId = ''] = /(?<=tokens revoke )\w+/.exec(spare.output) ?? []
  await writeFile(join(files, 'token'), token)
  await writeFile(join(files, 'config.yaml'), 'zone: rack-7\n')
  const values = {
    NODE: PEER,
    TARGET: PEER,
    BACKEND: `${peer.addresses.container(1).ip}:8080`,
    SERVICE: 'web',
    TASK: 'web',
    WORD: 'web',
    NETWORK: 'db',
    NAME: 'web.marathon.l4lb.thisdcos.directory',
    'NAME[:PORT]': 'web:80',
    KIND: 'nftables',
    OPTION: 'dataplane',
    FILE: 'config.yaml',
    TOKEN: token,
    ID: spareId,
    '--node': PEER,
    '--file': join(sandbox.stateDirectory, 'cluster.key'),
    '--token-file': 'token',
    '--cluster-id': cluster.id,
    '--dns-domain': 'navstar.internal',
    '--ip': host.ip,
    '--mtu': '1300',
    '--allow': 'web',
  }
  return { host, values }
}

let example: Awaited<ReturnType<typeof openExample>>
let closeSandbox: (() => Promise<void>) | undefined

beforeEach(async (ctx) => {
  for (const feature of ['root', 'nftables'] as const) await requireFeature(ctx, feature)
  example ??= await openExample()
}, 120_000)
afterAll(() => closeSandbox?.(), 60_000)

test.for([
  'setup',
  'host reset',
  'host resolver install',
  'leave --announce-only',
  'nodes drain NODE',
  'services drain BACKEND',
  'networks remove NETWORK',
])('%s exits with 1 if it is declined, or has neither a terminal nor --yes', async (words) => {
  const { host, values } = example
  const argv = words.split(' ').map((word) => values[word] ?? word)
  const [unasked, declined] = await Promise.all([
    run(host, argv),
    run(host, argv, { typed: 'n\n' }),
  ])
  expect(unasked).toEqual({ code: 1, output: expect.stringContaining('--yes') })
  expect(declined).toEqual({ code: 1, output: expect.stringContaining('[y/N]') })
})

test('every command in a hint or a manual runs, and tells other users when it needs root', async () => {
  const { host, values } = example
  const invocations = await listInvocations(values)
  expect(invocations.length).toBeGreaterThan(60)

  // One command of each top-level word, and of each noun under `cluster` and `host`.
  const byWord = Map.groupBy(invocations, ({ argv }) =>
    argv.slice(0, /^(cluster|host)$/.test(argv[0] ?? '') ? 2 : 1).join(),
  )
  const samples = [...byWord.values()].flatMap((all) =>
    all.filter(({ argv }) => !argv.includes('--help')).slice(0, 1),
  )
  await forEachInParallel(samples, async ({ argv, isQuery }) => {
    // A second daemon would first fail because the API's port is in use.
    const flags = argv[0] === 'agent' ? ['--admin-listen', '127.0.0.1:62079'] : []
    const { code, output } = await run(host, [...argv, ...flags], { uid: NOBODY })
    const label = `nobody: navstar ${argv.join(' ')}`
    expect.soft(output, label).not.toMatch(CRASH)
    // A query also exits with 1 if it finds a fault in the cluster.
    const hasFailed = isQuery ? /^error /m.test(output) : code !== 0
    if (hasFailed) expect.soft(output, label).toMatch(/as root|sudo/i)
  })

  const check = async ({ source, argv, isQuery }: Invocation) => {
    const { code, output } = await run(host, argv)
    const label = `${source}: navstar ${argv.join(' ')}\n${output}`
    expect.soft(code, label).toBeLessThan(EXIT_USAGE)
    expect.soft(output, label).not.toMatch(CRASH)
    if (isQuery) expect.soft(output, label).not.toMatch(/^error /m)
  }
  // Queries run first, while the cluster is unchanged.
  const {
    queries = [],
    changes = [],
    last = [],
  } = Object.groupBy(invocations, ({ argv, isQuery }) =>
    isQuery
      ? 'queries'
      : /reload|networks remove|store move/.test(argv.join(' '))
        ? 'last'
        : 'changes',
  )
  await forEachInParallel(queries, check)
  await forEachInParallel(changes, check)
  // These would disturb the other commands.
  for (const invocation of last) await check(invocation)
})
