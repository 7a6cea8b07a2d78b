import { describe, expect, test } from 'vitest'
import { Table } from '../../../src/base/table.ts'
import { MemberView } from '../../../src/gossip/host-probes/member-view.ts'
import type { ProbeReport } from '../../../src/gossip/host-probes/records.ts'
import { type Member, type NodeId, visibilityOf } from '../../../src/model/node.ts'
import { nodeId } from '../../l4lb/records.ts'
import { memberOf } from '../engine/nodes.ts'

const NUMBERS = [1, 2, 3, 4, 5, 6, 7, 8, 9]
const HOST = 9
const WEB = 'tcp/10.0.0.9:80'
const UP: ProbeReport = {
  incarnation: 1,
  version: 1,
  isReachable: true,
  isAssigned: true,
  failing: [],
  gone: [],
  answering: [],
}
const DOWN: ProbeReport = { ...UP, isReachable: false }
const REBOOTED: ProbeReport = { ...UP, mayHaveRebooted: true }
const FAILING: ProbeReport = { ...UP, failing: [WEB] }
const CLOSED: ProbeReport = { ...UP, gone: [[WEB, 'closed']] }

/** A view of nine members, of which the last is the probed host. */
class Observer {
  readonly swim = new Table<NodeId, Member>()
  readonly view = new MemberView(this.swim, () => this.isIsolated)
  isIsolated = false

  /** @param reports the reports of the nodes 1, 2, … about the host */
  constructor(state: Member['state'], ...reports: readonly ProbeReport[]) {
    for (const number of NUMBERS) this.set(number, number === HOST ? { state } : {})
    for (const [index, report] of reports.entries())
      this.view.setReport(nodeId(index + 1), nodeId(HOST), report)
    this.view.flush(0)
  }

  set(number: number, fields: Partial<Member>): this {
    this.swim.update([[nodeId(number), memberOf(nodeId(number), fields)]])
    this.view.touch(nodeId(number))
    this.view.flush(0)
    return this
  }

  /** Returns the host's state, its visibility, the verdict on its backend, and whether it has rebooted. */
  verdict(nowMs = 0): string {
    this.view.flush(nowMs)
    const host = this.view.members.snapshot.rows.get(nodeId(HOST))
    const web = host?.backendVerdicts?.get(WEB)
    return [
      host?.state,
      visibilityOf(host),
      web && `web-${web}`,
      host?.mayHaveRebooted && 'rebooted',
    ]
      .filter(Boolean)
      .join(' ')
  }
}

describe('a host whose daemon is dead', () => {
  test.each<[string, ProbeReport[], string]>([
    ['no report', [], 'suspect suspect'],
    ['no prober that reaches it', [DOWN, DOWN], 'dead dead'],
    ['one prober that reaches it', [DOWN, UP], 'unmanaged shown'],
    ['a report on an earlier run', [{ ...CLOSED, incarnation: 0, version: 0 }], 'suspect suspect'],
    ['an outage that one of two probers saw', [REBOOTED, UP], 'unmanaged shown'],
    ['an outage that its only connected prober saw', [REBOOTED, DOWN], 'unmanaged shown rebooted'],
    ['a backend that one prober reaches', [FAILING, UP], 'unmanaged shown'],
    [
      'a backend that fails for its only connected prober',
      [FAILING, DOWN],
      'unmanaged shown web-suspect',
    ],
    [
      'a backend that fails for its only assigned prober',
      [FAILING, { ...UP, isAssigned: false }],
      'unmanaged shown web-suspect',
    ],
  ])('with %s', (_, reports, verdict) => {
    expect(new Observer('dead', ...reports).verdict()).toBe(verdict)
  })

  test('is judged by stopped probers only if no running one has reported', () => {
    const observer = new Observer('dead', UP, DOWN)
    expect(observer.set(1, { state: 'dead' }).verdict()).toBe('dead dead')
    expect(observer.set(2, { state: 'dead' }).verdict()).toBe('unmanaged shown')
  })

  test('keeps its backends while this node is isolated', () => {
    const observer = new Observer('dead', DOWN)
    observer.isIsolated = true
    expect(observer.verdict()).toBe('dead suspect')
    observer.view.setOwnVerdict(nodeId(HOST), 'shown')
    expect(observer.verdict()).toBe('unmanaged shown')
  })

  test('stays in use without a report only if over a third of the daemons are silent', () => {
    const observer = new Observer('dead').set(1, { state: 'dead' }).set(2, { state: 'dead' })
    observer.view.touch(nodeId(99))
    expect(observer.set(3, { state: 'left' }).verdict()).toBe('suspect suspect')
    expect(observer.set(4, { state: 'dead' }).verdict()).toBe('suspect shown')
  })
})

test('a host that has left is hidden although it answers probes', () => {
  expect(new Observer('left', UP).verdict()).toBe('left hidden')
})

test('a node ignores its peers’ reports about itself', () => {
  const observer = new Observer('alive', CLOSED)
  expect(observer.verdict()).toBe('alive shown web-closed')
  expect(observer.set(HOST, { isSelf: true }).verdict()).toBe('alive shown')
})

test('a stopped prober cannot keep a backend of a running daemon closed', () => {
  expect(new Observer('alive', CLOSED).set(1, { state: 'dead' }).verdict()).toBe('alive shown')
})

test('an announced stop makes a host unmanaged until the announcement is withdrawn', () => {
  const observer = new Observer('alive')
  observer.view.setAnnouncement(nodeId(HOST), { stoppedIncarnation: 1 })
  expect(observer.verdict()).toBe('unmanaged shown')
  observer.view.setAnnouncement(nodeId(HOST), undefined)
  expect(observer.verdict()).toBe('alive shown')
})

describe('a daemon that returns', () => {
  test.each<[string, Member['state'], ProbeReport[], string]>([
    ['dead', 'dead', [DOWN], 'alive suspect'],
    ['suspect and unreachable', 'suspect', [DOWN], 'alive suspect'],
    ['suspect and not probed yet', 'suspect', [], 'alive shown'],
    ['reachable for one prober', 'dead', [DOWN, UP], 'alive shown'],
    ['up with a failing backend', 'dead', [FAILING], 'alive shown web-suspect'],
  ])('keeps for 15 seconds the verdict on a host that was %s', (_, state, reports, verdict) => {
    const observer = new Observer(state, ...reports).set(HOST, { incarnation: 3 })
    expect(observer.verdict(14_999)).toBe(verdict)
    expect(observer.verdict(15_000)).toBe('alive shown')
  })

  test('is used at once if it has only refuted a suspicion', () => {
    expect(new Observer('dead', DOWN).set(HOST, { incarnation: 2 }).verdict()).toBe('alive shown')
  })

  test.each([
    [UP, 'unmanaged suspect'],
    [DOWN, 'dead dead'],
  ])('from a reboot and fails again is not put back into use, case %#', (report, verdict) => {
    const observer = new Observer('dead', DOWN).set(HOST, { incarnation: 3, state: 'dead' })
    observer.view.setReport(nodeId(1), nodeId(HOST), { ...report, incarnation: 3 })
    expect(observer.verdict()).toBe(verdict)
  })
})

test.each([
  { self: 8, probers: [2, 4, 6, 8], hosts: [5, 7], afterFailure: [3, 5, 7] },
  { self: 8, probers: [6, 4, 2], hosts: [5, 7], afterFailure: [3, 5, 7] },
  { self: 8, probers: [6, 2, 4], hosts: [5, 7], afterFailure: [3, 5, 7] },
  { self: 2, probers: [4, 6, 8], hosts: [1, 7, 9], afterFailure: [1, 7, 9] },
  { self: 6, probers: [2, 4, 8], hosts: [3, 5], afterFailure: [1, 3, 5, 9] },
])(
  'node $self probes the hosts after its second running predecessor among $probers',
  ({ self, probers, hosts, afterFailure }) => {
    const observer = new Observer('dead')
    for (const number of probers) observer.view.setAnnouncement(nodeId(number), {})
    const assigned = () =>
      [1, 3, 5, 7, 9].filter((number) =>
        observer.view.computeAssignment(nodeId(self))(nodeId(number)),
      )
    expect(assigned()).toEqual(hosts)
    observer.set(4, { state: 'dead' })
    expect(assigned()).toEqual(afterFailure)
  },
)

test('an unreachable host is not dead while its daemon is only suspect', () => {
  expect(new Observer('suspect', DOWN).verdict()).toBe('suspect suspect')
})
