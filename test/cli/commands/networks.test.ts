/** Tests `navstar networks` together with the API routes that it calls. */

import { beforeEach, describe, expect, test } from 'vitest'
import { networkRoutes, type OverlayReader } from '../../../src/api/routes/networks.ts'
import { NavstarError } from '../../../src/base/errors.ts'
import { HealthRegistry } from '../../../src/base/health.ts'
import { silentLog } from '../../../src/base/log.ts'
import { Table } from '../../../src/base/table.ts'
import type { Ip } from '../../../src/model/ip.ts'
import type { Network } from '../../../src/model/network.ts'
import { subnetKeyOf } from '../../../src/model/network.ts'
import {
  blockOf,
  networkOf,
  peerOf,
  seenBlockOf,
  tableOfBlocks,
  tableOfNetworks,
} from '../../overlay/cluster.ts'
import { tickClock } from '../../tick-clock.ts'
import { navstar, serveRoutes } from '../run-navstar.ts'

const DCOS = networkOf('dcos', ['9.0.0.0/8 24'])
const WEB: Network = {
  ...networkOf('web', ['10.7.0.0/16 24', 'fd07::/64 80']),
  ...({ isIsolated: true, allows: [DCOS.name], mtu: 1400 } as const),
}
const SELF = peerOf(1)
const OTHER = peerOf(2)
const SILENT = peerOf(3, [DCOS])

let asked: unknown[]
let nodeIp: Ip | undefined
let problems: NavstarError[]
let server: string
let dockerReads: number

/**
 * Returns a fake overlay. The local node leases a subnet of every network. Its peers lease subnets
 * of `dcos` only, and one peer does not report its address usage.
 */
function overlay(): OverlayReader {
  const note =
    (verb: string) =>
    async (...what: unknown[]) => {
      asked.push([verb, ...what])
      return WEB
    }
  const vteps: OverlayReader['allocation']['vteps'] = new Table()
  vteps.replace(new Map([[SELF.node, SELF]]))
  const usage: OverlayReader['addresses']['usage'] = new Table()
  usage.replace(
    new Map([[subnetKeyOf(blockOf(DCOS, 1)), { used: 3, leaked: 1, resting: 1, free: 249 }]]),
  )
  const peers: OverlayReader['peers']['peers'] = new Table()
  const held = [{ ...seenBlockOf(DCOS, 2), usage: { used: 2, leaked: 0, free: 251 } }]
  peers.replace(new Map([{ ...OTHER, leases: held }, SILENT].map((peer) => [peer.node, peer])))
  const table = tableOfNetworks([WEB, DCOS])
  return {
    networks: {
      table,
      add: note('add'),
      set: note('set'),
      setProject: async () => [],
      remove: async (...what) => void asked.push(['remove', ...what]),
    },
    allocation: { ownSubnets: tableOfBlocks([blockOf(DCOS, 1), blockOf(WEB, 1)]), vteps },
    addresses: { usage },
    peers: { peers },
    tunnel: {
      status: () => ({ isInSync: true, failures: 0, drifts: 0 }),
      isProgrammed: (node) => node !== OTHER.node,
    },
  }
}

const health = new HealthRegistry({ clock: tickClock, log: silentLog })
health.watch('STORE_FAILED', () => problems)

const resourcesOf = (shown: OverlayReader | undefined) =>
  networkRoutes({
    gossip: { self: SELF.node },
    nodeIp: () => nodeIp,
    overlay: shown,
    health,
  })

beforeEach(async () => {
  asked = []
  dockerReads = 0
  nodeIp = SELF.nodeIp
  problems = []
  server = await serveRoutes({
    ...resourcesOf(overlay()),
    '/v1/navstar/cluster/tasks': () => ({ tasks: [], total: 0, missing: [] }),
    '/v1/navstar/cluster/nodes': () => ({ nodes: [{ host: 'h1', state: 'alive', isSelf: true }] }),
    '/v1/navstar/cni': () => ({ runtimes: [] }),
    '/v1/navstar/docker/networks': () => ({
      isDockerRunning: true,
      isEnabled: true,
      changes: [{ name: 'web', kind: ++dockerReads > 1 ? 'keep' : 'create' }],
    }),
  })
})

const run = (text: string) => navstar('networks', ...text.split(' '), server)

test('lists networks by name, with their usage and problems', async () => {
  const lines = [
    'network  subnets                      nodes  used  options',
    'dcos     9.0.0.0/8/24                 3      5',
    'web      10.7.0.0/16/24 fd07::/64/80  1      0     isolated, allows dcos, mtu 1400',
  ]
  expect(await run('list')).toMatchObject({ status: 0, stdout: lines.join('\n') })
  expect(JSON.parse((await run('list --json')).stdout)).toMatchObject({ networks: [{}, {}] })
  problems = [new NavstarError('STORE_UNREACHABLE', { attempt: 'test' })]
  const { status, stdout } = await run('list')
  expect({ status, more: stdout.split('\n')[3] }).toEqual({
    status: 1,
    more: expect.stringContaining('problem STORE_UNREACHABLE'),
  })
})

test('shows one row per subnet, and whether it is programmed in the kernel', async () => {
  const [own, other, silent] = [SELF, OTHER, SILENT].map(({ node }) => node.slice(0, 8))
  expect((await run('show dcos')).stdout).toBe(
    [
      'network dcos  9.0.0.0/8/24',
      '  node      address    vtep        subnet      used  leaked  free  in the kernel',
      `* ${own}  10.99.0.1  44.128.0.1  9.0.1.0/24  3     1       249   yes`,
      `  ${other}  10.99.0.2  44.128.0.2  9.0.2.0/24  2     0       251   not yet`,
      `  ${silent}  10.99.0.3  44.128.0.3  9.0.3.0/24  ?     ?       ?     yes`,
    ].join('\n'),
  )
  nodeIp = undefined
  expect((await run('show dcos')).stdout).toContain(`* ${own}  -          44.128.0.1`)
  expect((await run('show x')).stderr).toContain('no such network')
})

test('add returns once Docker has the network', async () => {
  expect((await run('add web --subnet 10.7.0.0/16/24')).stdout).toContain('Ready: h1')
  expect(dockerReads).toBe(2)
})

describe('a change request', () => {
  const subnets = ['10.7.0.0/16/24', 'fd07::/64/80']
  test.each([
    [
      'add web --subnet 10.7.0.0/16/24,fd07::/64/80 --isolated yes --allow db --mtu 1400',
      ['add', { name: 'web', isolated: true, allow: ['db'], subnets, mtu: 1400 }],
    ],
    ['add web --mtu auto', ['add', { name: 'web' }]],
    [
      'set web --mtu auto --disallow dcos --isolated no',
      ['set', 'web', { mtu: null, allow: [], isolated: false }],
    ],
    ['set web --allow db,dcos', ['set', 'web', { allow: ['dcos', 'db'] }]],
    [
      'set web --fast-path off --isolated true',
      ['set', 'web', { isolated: true, fastPath: false }],
    ],
    ['set web --isolated maybe', ['set', 'web', { isolated: 'maybe' }]],
    ['remove web', ['remove', 'web', { isForced: false }]],
    ['remove web --yes', ['remove', 'web', { isForced: true }]],
  ])('reaches the overlay component: %s', async (text, request) => {
    expect(await run(text)).toMatchObject({ status: 0 })
    expect(asked).toEqual([request])
  })

  test.each(['add', 'list web', 'show', 'remove a b', 'set web --disallow db', 'rename web'])(
    '%s is no usage',
    async (text) => {
      expect(await run(text)).toMatchObject({ status: 64 })
      expect(asked).toEqual([])
    },
  )

  test.each(['set', 'remove'])('%s requires a JSON object', async (verb) => {
    const change = resourcesOf(overlay())[`POST /v1/navstar/networks/${verb}`]
    const refusal = { code: 'ADMIN_REQUEST_INVALID' }
    await expect(change?.(new URLSearchParams(), 'web')).rejects.toMatchObject(refusal)
  })
})

test('explains how to enable overlay networks if they are disabled', async () => {
  server = await serveRoutes(resourcesOf(undefined))
  expect((await run('list')).stderr).toContain('--overlay-store')
})
