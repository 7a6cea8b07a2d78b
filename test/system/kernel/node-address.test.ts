/**
 * Tests how a node without a Mesos agent finds its address, and how ip-detect failures are
 * reported.
 */
import { spawn } from 'node:child_process'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect, onTestFinished, test, vi } from 'vitest'
import type { StatusView } from '../../../src/api/routes/status-view.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { runIpDetect } from '../../../src/discovery/node-ip.ts'
import { createKeyFile } from '../../../src/gossip/gossip.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { ipIn } from '../../../testbed/network/ip-command.ts'
import { testDirectory } from '../../context.ts'
import { freshNamespace } from './fresh-namespace.ts'

const NAVSTAR = join(import.meta.dirname, '../../../navstar')

test('a node without an agent gossips from the source address of its default route, once it has one', async (ctx) => {
  const { path } = await freshNamespace(ctx, 'nftables')
  const command = ['netns', 'exec', path.replace('/run/netns/', ''), NAVSTAR] as const
  const directory = testDirectory()
  const keys = join(directory, 'keys.json')
  await createKeyFile(keys)
  const file = join(directory, 'config.yaml')
  const lines = [
    ...['mesos: none', 'dataplane: nftables', 'dns-listen: none', 'cluster-id: blue'],
    ...[`gossip-key-file: ${keys}`, `state-directory: ${directory}`],
    ...['docker-host: none', 'services-file: none'],
    `cni-socket: ${directory}/cni.sock`,
  ]
  await writeFile(file, lines.join('\n'))
  const addressShown = async (...flags: readonly string[]) => {
    const shown = await execCommand('ip', [
      ...command,
      'config',
      'show',
      '--config',
      file,
      ...flags,
    ])
    return /^ip +(\S+) +host$/m.exec(shown)?.[1]
  }
  const gossip = async () => {
    const status = [...command, 'status', '--json', '--config', file]
    // The command exits with 1 while the node is waiting for an address.
    const text = await execCommand('sh', ['-c', 'ip "$@" || true', 'sh', ...status])
    return (JSON.parse(text) as StatusView).gossip
  }
  const child = spawn('ip', [...command, 'agent', '--config', file])
  const daemon = new SupervisedProcess('the daemon', child)
  onTestFinished(() => daemon.stop('SIGTERM'))
  const pollOptions = { interval: 200, timeout: 30_000 }
  await vi.waitFor(async () => {
    expect((await gossip()).reason).toContain('waiting for this node’s address')
  }, pollOptions)
  expect(await addressShown()).toBeUndefined()

  await ipIn(command[2], [
    'link add name e0 type veth peer name e1',
    'link set e0 up',
    'link set e1 up',
    'address add 10.1.0.1/24 dev e0',
    'address add 10.1.0.2/24 dev e0',
    'address add fd01::1/64 dev e0 nodad',
    '-6 route add default via fd01::2',
  ])
  expect(await addressShown()).toBe('fd01::1')
  await ipIn(command[2], ['route add default via 10.1.0.9 src 10.1.0.2'])
  expect(await addressShown()).toBe('10.1.0.2')
  expect(await addressShown('--gossip-listen', '10.1.0.1')).toBe('10.1.0.1')
  expect(await addressShown('--gossip-listen', '[fd01::1]')).toBe('fd01::1')
  await vi.waitFor(async () => expect((await gossip()).listen).toBe('10.1.0.2:62501'), pollOptions)

  await ipIn(command[2], ['address add 10.2.0.1/24 dev e1', 'route replace default via 10.2.0.9'])
  expect(await addressShown('--gossip-seed', '127.0.0.1')).toBe('10.2.0.1')
  expect(await addressShown('--gossip-seed', '10.1.0.7')).toBe('10.1.0.1')
  expect(await addressShown('--gossip-seed', '10.1.0.2')).toBe('10.1.0.2')
})

test.each([
  ['that fails', 'echo no network >&2; exit 3', 'no network'],
  ['that prints something else', 'echo eth0', "its first line is 'eth0'"],
  ['that does not end', 'exec sleep 60', 'did not end within 0.2 seconds'],
])('reports an error for an ip-detect %s', async (_name, script, message) => {
  const path = join(testDirectory(), 'ip-detect')
  await writeFile(path, `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  await expect(runIpDetect(path, 200)).rejects.toMatchObject({
    code: 'IP_DETECT_FAILED',
    message: expect.stringContaining(message),
  })
})

test('a standalone node without a route does not take the address of its own tunnel', async (ctx) => {
  const { path } = await freshNamespace(ctx, 'nftables')
  const name = path.replace('/run/netns/', '')
  await ipIn(name, [
    'link set lo up',
    'link add vtep1024 up type vxlan id 1024 dstport 64000',
    'address add 44.128.0.9/20 dev vtep1024',
  ])
  const directory = testDirectory()
  const child = spawn('ip', [
    ...['netns', 'exec', name, NAVSTAR, 'agent', '--config', '/dev/null', '--mesos', 'none'],
    ...['--docker-host', 'none', '--services-file', 'none', '--dns-listen', 'none'],
    ...['--dataplane', 'nftables', '--state-directory', directory],
  ])
  const daemon = new SupervisedProcess('the daemon', child)
  onTestFinished(() => daemon.stop('SIGTERM'))
  const [, address] = await daemon.waitForOutput(/"address":"(.+?)".*gossip started/)
  expect(address).toBe('127.0.0.1')
})
