import { spawn } from 'node:child_process'
import { expect, it } from 'vitest'
import { collectOutput, testbedCommand } from '../../../testbed/host/host-process.ts'
import { requireFeature } from '../../feature.ts'
import { findLeaksAfterCleanup, parseSandboxId } from '../e2e/demo-leaks.ts'

/**
 * The demo exits with an error if a host failure, join or partition takes far longer than its
 * target.
 */
it('the demo runs all scenarios within their limits and leaks nothing', async (ctx) => {
  for (const feature of ['root', 'ebpf'] as const) await requireFeature(ctx, feature)
  const [command = '', ...args] = testbedCommand('main.ts', '--once', '--verbose')
  // If a limit is exceeded, the failure includes the demo's full output.
  const output = await collectOutput(spawn(command, args, { stdio: ['ignore', 'pipe', 'inherit'] }))
  expect(output).toMatch(/outside\$ curl .*\n +hello from h3-shop-v1, you are 198\.18\.0\.2\n/)
  expect(output).toMatch(/\d+ requests during the deployment, 0 failed/)
  expect(output).toMatch(/\$ navstar status --cluster\n.*10\.99\.0\.3/)
  expect(output).toContain('the daemon chose dataplane ebpf')
  expect(output).toMatch(/web\.marathon\.l4lb\.thisdcos\.directory is 11\.\S+ and fd01:c::/)
  expect(output).toMatch(/its short name web is 11\./)
  expect(output).toMatch(/a preview of the join on h4, .* would write cluster-id: demo-/)
  expect(output).toMatch(/ok +vip .* with 6 of 6 backends active\n.*The connection works\./s)
  expect(output).toMatch(/h1 by name +\d+ +\d+ +\d+ +0\n/)
  expect(output).toMatch(/h3 by address +\d+ +\d+ +\d+ +0\n/)
  expect(output).toMatch(/a machine without navstar, .* answered by h1 \d+, h2 \d+, h3 \d+\n/)
  expect(output).toMatch(/a task is reachable from another host after RUNNING: p50 \d+ ms, p99 /)
  expect(output).toContain('come from the embedded store at node://10.99.0.1')
  expect(output).toMatch(/dcos to dcos: 30 of 30 answered; by VIP api: 10 of 10 answered/)
  expect(output).toMatch(/blue to blue: 30 of 30 answered; blue to dcos: 0 of 30 answered/)
  expect(output).toMatch(/the leading master on h[123] ends: h1 follows that on h[123] after /)
  expect(output).toMatch(/\n {2}event-stream +stale .* since \d{4}-/)
  expect(output).toMatch(/all is current after .*; of \d+ connections meanwhile 0 failed/)
  expect(output).toContain('healed: all agree after')
  expect(await findLeaksAfterCleanup(parseSandboxId(output))).toEqual([])
})
