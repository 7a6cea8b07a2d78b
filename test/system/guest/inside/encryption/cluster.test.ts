/**
 * Tests a VIP in an encrypted network with two daemons. `test/system/guest/ipvs.test.ts` runs this
 * file in a guest whose kernel has IPVS and ESP.
 */
import { once } from 'node:events'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { afterEach, expect, test } from 'vitest'
import { Cluster } from '../../../../../testbed/cluster/cluster.ts'
import { attachContainer } from '../../../../../testbed/host/host-overlay.ts'
import {
  collectOutput,
  navstarCommand,
  spawnOnHost,
} from '../../../../../testbed/host/host-process.ts'
import { createSandbox, type OwnedSandbox } from '../../../../../testbed/sandbox/sandbox.ts'
import { requireFeature } from '../../../../feature.ts'
import { startIn } from './traffic.ts'

const CAPTURE = '/tmp/nsv-cluster.pcap'
const VIP = 'http://web.marathon.l4lb.thisdcos.directory/'
const NETWORKS = [{ name: 'sealed', subnets: ['10.201.0.0/16/24'], encrypted: true }]

let owned: OwnedSandbox | undefined
afterEach(() => owned?.close())

test('a VIP reaches a container on another host without plaintext on the wire', {
  timeout: 280_000,
}, async (ctx) => {
  await requireFeature(ctx, 'root')
  await requireFeature(ctx, 'esp')
  owned = await createSandbox(`e${process.pid.toString(36)}`)
  const { sandbox } = owned
  const cluster = await Cluster.open({ sandbox, hosts: 2, backendsPerHost: 0, dataplane: 'ipvs' })
  await writeFile(join(sandbox.stateDirectory, 'networks.json'), JSON.stringify(NETWORKS))
  await cluster.startDaemons({ followsMasters: false })
  const [one, other] = [cluster.host('h1'), cluster.host('h2')]
  const dump = startIn(`/run/netns/${sandbox.fabric}`, [
    'tcpdump',
    '-i',
    'h1',
    '-c',
    '50',
    '-w',
    CAPTURE,
    'esp or udp portrange 64000-64001',
  ])
  const dumped = once(dump, 'close')
  for (const host of [one, other]) await host.run(untilDone('test -e /sys/class/net/m-sealed'))
  await other.overlay.attach('sealed', ['/web:80'])
  const cniDirectory = join(sandbox.stateDirectory, `${one.name}.cni`)
  const { namespace } = await attachContainer(one.sandbox, 'sealed', cniDirectory)
  const ask = untilDone(`curl -sf ${VIP}`)
  do {
    const answer = await collectOutput(spawnOnHost(one.sandbox, ask, { namespace, isClient: true }))
    expect(answer).toContain('h2-sealed')
  } while (dump.exitCode === null)
  expect(await dumped).toEqual([0, null])
  expect((await readFile(CAPTURE)).includes('h2-sealed')).toBe(false)

  // Reset is tested here because only this kernel has both IPVS and ESP.
  await one.killDaemon()
  await one.run('ipvsadm -A -t 192.0.2.1:80'.split(' '))
  const own = ['--state-directory', one.statePath, '--bpf-pin-directory', one.sandbox.pinDirectory]
  const said = await one.run(navstarCommand('host', 'reset', '--yes', '--config=/dev/null', ...own))
  expect(said).toMatch(/removed IPVS service.*removed ESP states/s)
  const left = 'ipvsadm -Sn; ip xfrm state; ip xfrm policy; ip route show table all protocol 118'
  expect(await one.run(['sh', '-ec', left])).toBe('-A -t 192.0.2.1:80 -s wlc\n')
})

/**
 * Retries a command until it succeeds. A shell loop is cheaper than spawning from this large
 * process.
 */
function untilDone(command: string): readonly string[] {
  return ['sh', '-c', `until ${command}; do sleep 0.2; done`]
}
