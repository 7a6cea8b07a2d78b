import { expect, it } from 'vitest'
import type { MemberState } from '../../src/model/node.ts'
import { TrafficHistoryBackup } from '../../src/monitor/traffic/history-backup.ts'
import { nodeId } from '../l4lb/records.ts'

it('supplies the past traffic of a peer only while that peer cannot', async () => {
  const peer = { host: '10.0.0.2', state: 'alive' as MemberState, sinceMs: undefined }
  const summary = { problems: [], failing: [], drains: [], hasTraffic: true as const }
  let samples = 0
  const call = async () => ({ tally: [['', { requests: 1 }]], samples: ++samples })
  const backup = new TrafficHistoryBackup(
    { self: nodeId(1), rpc: { call, handle: () => undefined } },
    { nodes: new Map([[nodeId(2), peer]]), summaries: new Map([[nodeId(2), summary]]) },
  )
  const advance = async (steps: number) => {
    for (let step = 0; step < steps; step++) await backup.step(new Map())
    return [...backup.addLostSamples(new Map(), '').keys()]
  }
  expect(await advance(2)).toEqual([])
  peer.state = 'dead'
  expect(await advance(2)).toEqual(['2', '3'])
  peer.state = 'alive'
  samples = 0
  expect(await advance(1)).toEqual(['3', '4'])
})
