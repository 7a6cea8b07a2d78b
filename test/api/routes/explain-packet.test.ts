import { expect, test } from 'vitest'
import { packetRoutes } from '../../../src/api/routes/explain-packet.ts'
import { formatPacket } from '../../../src/cli/commands/explain.ts'
import type { NetworkName } from '../../../src/model/network.ts'
import type { Port } from '../../../src/model/port.ts'
import { type Service, serviceKeyOf } from '../../../src/model/vip.ts'
import { explainPacket } from '../../../src/overlay/policy/explain.ts'
import { ip } from '../../l4lb/records.ts'
import { attachment, factsWith, network } from '../../overlay/policy/facts.ts'

const SERVICE: Service = {
  protocol: 'tcp',
  address: ip('11.0.0.1'),
  port: 80 as Port,
  name: 'web.marathon',
  backends: ['9.2.1.5', '9.3.1.5'].map((text) => ({
    address: ip(text),
    port: 8080 as Port,
    weight: 1,
  })),
}

const FACTS = factsWith({
  networks: [
    network('one', '9.1.0.0/16'),
    network('two', '9.2.0.0/16', { isIsolated: true }),
    network('three', '9.3.0.0/16', { isIsolated: true, allows: ['one' as NetworkName] }),
  ],
  attachments: [attachment('web.1', '9.1.1.2', [])],
})

async function explain(query: string): Promise<string> {
  const resource = packetRoutes({
    overlay: {
      policy: {
        explain: (question, services) => explainPacket(FACTS, services, question),
        status: () => ({ isInSync: true, failures: 0, drifts: 0 }),
        rejections: async () => [],
        applied: async () => undefined,
      },
    },
    l4lb: {
      services: { snapshot: { rows: new Map([[serviceKeyOf(SERVICE), SERVICE]]) } },
    } as never,
  })['/v1/navstar/explain']
  return formatPacket((await resource?.(new URLSearchParams(query), undefined)) as never)
}

test('names the isolated network that blocks a packet', async () => {
  expect(await explain('from=9.1.1.2&to=9.2.1.5')).toBe(
    [
      'does not pass: network two is isolated, and neither network allows the other',
      'from  9.1.1.2  container web.1 of network one that no node holds',
      'to    9.2.1.5  an address of network two that no node holds',
    ].join('\n'),
  )
})

test('evaluates each backend of a VIP, and passes if one is reachable', async () => {
  expect(await explain('from=9.1.1.2&to=11.0.0.1&port=80')).toBe(
    [
      'passes: network three allows one, by VIP web.marathon',
      'from  9.1.1.2       container web.1 of network one that no node holds',
      'to    11.0.0.1      outside',
      '  or  9.2.1.5:8080  an address of network two that no node holds: does not pass: network two is isolated, and neither network allows the other',
      '  or  9.3.1.5:8080  an address of network three that no node holds: passes: network three allows one',
    ].join('\n'),
  )
})

test.each(['from=9.1.1.2', 'from=9.1.1.2&to=x', 'from=9.1.1.2&to=9.2.1.5&port=0'])(
  'a question that makes no sense is refused: %s',
  async (query) => {
    await expect(explain(query)).rejects.toMatchObject({ code: 'ADMIN_REQUEST_INVALID' })
  },
)
