import { describe, expect, it } from 'vitest'
import type { ObservedIpvsService } from '../../src/kernel/ipvs.ts'
import { compareNames, compareVips } from '../../src/migration/comparison.ts'
import type { BackendRecord } from '../../src/model/backend.ts'
import type { MigrationDifference } from '../../src/model/migration.ts'
import { taskKeyOf } from '../../src/model/task.ts'
import { ip, port, record, vip } from '../l4lb/records.ts'
import { service } from '../l4lb/services.ts'

const NAME = 'web.marathon.l4lb.thisdcos.directory'
const [A, B] = ['10.0.0.1:8080', '10.0.0.2:8080']

function summarize(differences: readonly MigrationDifference[]): string[] {
  return differences.map(({ kind, subject, isNote, isFaultOfDcosNet }) =>
    [kind, subject, isNote && 'note', isFaultOfDcosNet && 'dcos-net'].filter(Boolean).join(' '),
  )
}

/** The backends of one VIP in each place. `x0` marks the weight 0. */
interface Backends {
  readonly listed: readonly string[]
  readonly inIpvs?: readonly string[]
  readonly own: readonly string[]
  readonly recordFields?: Partial<BackendRecord>
}

function compare({ listed, inIpvs = listed, own, recordFields }: Backends): string[] {
  const toService = (backends: readonly string[]) => service('tcp/11.0.0.1/80', ...backends)
  const backend = toService(listed).backends.map((each) => ({ ...each, ip: each.address }))
  const { backends: destinations, ...key } = toService(inIpvs)
  const ipvs = { key, destinations } as unknown as ObservedIpvsService
  return summarize(
    compareVips([{ vip: `${NAME}:80`, protocol: 'tcp', backend }], [ipvs], {
      backends: toService(own).backends.map(({ address }) => record({ address, ...recordFields })),
      services: own.length === 0 ? [] : [{ ...toService(own), name: 'web.marathon' }],
      refusalOf: () => undefined,
    }),
  )
}

describe('the comparison of VIPs', () => {
  const local = { address: ip('172.31.254.2'), port: port(80) }

  it.for<readonly [string, Backends, readonly string[]]>([
    ['accepts equal backends', { listed: [A, B], own: [B, A] }, []],
    [
      'blames dcos-net for a backend that it has dropped',
      { listed: [A, B], inIpvs: [A], own: [A, B] },
      [`backend ${B} dcos-net`],
    ],
    ['reports a missing VIP', { listed: [A], own: [] }, [`vip ${NAME}:80`]],
    ['reports a missing backend', { listed: [A, B], own: [A] }, [`backend ${B}`]],
    [
      'reports a backend that only dcos-net uses',
      { listed: [A, B], own: [A, `${B} x0`] },
      [`backend ${B}`],
    ],
    [
      'accepts a backend that is unhealthy in both',
      { listed: [A, B], inIpvs: [A, `${B} x0`], own: [A, `${B} x0`] },
      [],
    ],
    [
      'only notes a backend of an agent that is gone',
      { listed: [A, B], inIpvs: [A], own: [A] },
      [`backend ${B} note`],
    ],
    [
      'blames dcos-net for a backend that it lacks',
      { listed: [A], own: [A, B] },
      [`backend ${B} dcos-net`],
    ],
    [
      'blames dcos-net for a VIP that it lacks',
      { listed: [], own: [A] },
      [`vip ${NAME}:80 dcos-net`],
    ],
    [
      'accepts a VIP of another task source',
      { listed: [], own: [A], recordFields: { taskKey: taskKeyOf('docker', 'web') } },
      [],
    ],
    [
      'recognises a mapped port that IPVS sends to the container',
      { listed: [A], inIpvs: ['172.31.254.2:80'], own: [`${A} x0`], recordFields: { local } },
      [`backend ${A}`],
    ],
  ])('%s', ([, backends, expected]) => {
    expect(compare(backends)).toEqual(expected)
  })

  it('matches a literal IPv6 VIP without brackets, unless the address is refused', () => {
    const backend = { ip: ip('fd01:b::2'), port: 8080 }
    const theirs = [{ vip: 'FD02::5:80', protocol: 'tcp', backend: [backend] }] as const
    const records = [record({ vip: vip('fd02::5'), address: backend.ip })]
    const own = {
      backends: records,
      services: [{ ...service('tcp/fd02::5/80'), backends: records }],
    }
    expect(compareVips(theirs, [], { ...own, refusalOf: () => undefined })).toEqual([])
    expect(
      summarize(compareVips(theirs, [], { ...own, services: [], refusalOf: () => 'public' })),
    ).toEqual(['vip-allow FD02::5:80'])
  })
})

describe('the comparison of names', () => {
  it.for<readonly [string, string, readonly string[] | undefined, readonly string[]]>([
    ['accepts an additional address', NAME, ['11.0.0.1', '11.0.0.2'], []],
    ['reports another address of a VIP', NAME, ['11.0.0.2'], [`address ${NAME}`]],
    [
      'reports a missing name of Mesos-DNS',
      'Web.mesos.thisdcos.directory.',
      [],
      ['name web.mesos'],
    ],
    ['accepts a name that is forwarded', 'web.mesos.thisdcos.directory', undefined, []],
  ])('%s', ([, name, own, expected]) => {
    const records = [{ name, rtype: 'A', host: '11.0.0.1' }]
    expect(summarize(compareNames(records, () => own?.map(ip)))).toEqual(expected)
  })
})
