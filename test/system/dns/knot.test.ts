/**
 * Compares `navstar-dns` with the authoritative server Knot. Given the same zone and queries, both
 * must return the same responses, except for the differences listed at {@link comparable}.
 */
import { spawn } from 'node:child_process'
import { createSocket, type Socket } from 'node:dgram'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { type Answer, decode, encode, type Packet, type RecordType } from 'dns-packet'
import { expect, onTestFinished, test } from 'vitest'
import { seed } from '../../../dev/seed.ts'
import type { CacheEntry } from '../../../src/base/entry-cache.ts'
import { seededRandom } from '../../../src/base/random.ts'
import { encodeRdata } from '../../../src/dns/zones/records.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { entriesOf, startNode, ZONE } from './running-node.ts'

const QUESTIONS = 10_000
/** The number of queries in flight. More would overflow the sockets' queues. */
const AT_ONCE = 50

const random = seededRandom(seed)
const among = (limit: number): number => Math.floor(random.next() * limit)
const oneOf = <Of>(all: readonly Of[]): Of => all[among(all.length)] as Of

const LABELS = ['web', 'api', 'marathon', '_80', '_tcp', 'a-b', 'x'.repeat(63), '1']
const TYPES = ['A', 'AAAA', 'SRV', 'CNAME', 'NS', 'SOA', 'TXT', 'PTR', 'ANY', 'MX'] as const

function anyName(): string {
  const labels = Array.from({ length: among(4) }, () => oneOf(LABELS))
  return [...labels, ZONE].join('.')
}

interface NamedRecord {
  readonly name: string
  readonly type: 'A' | 'SRV' | 'CNAME'
  /** As in a zone file. */
  readonly text: string
  readonly data: string
}

function anyRecords(name: string): readonly NamedRecord[] {
  const target = anyName()
  if (among(4) === 0) {
    return [{ name, type: 'CNAME', text: `${target}.`, data: encodeRdata('CNAME', target) }]
  }
  const port = among(65_536)
  const service = { priority: 1, weight: 1, port, target }
  const addresses = Array.from({ length: oneOf([1, 2, 40, 128]) }, (_, last) => [11, 0, 0, last])
  return [
    ...addresses.map((bytes) => {
      const data = Buffer.from(bytes).toString('base64')
      return { name, type: 'A', text: bytes.join('.'), data } as const
    }),
    { name, type: 'SRV', text: `1 1 ${port} ${target}.`, data: encodeRdata('SRV', service) },
  ]
}

/** The same records as entries of `navstar-dns`, in addition to the zone's own. */
function toEntries(records: readonly NamedRecord[]): Map<string, CacheEntry> {
  const entries = entriesOf({})
  const apex = {
    table: 'record',
    key: `${ZONE} NS`,
    value: `3600 ${encodeRdata('NS', 'ns.spartan')}`,
  }
  entries.set(`record ${apex.key}`, apex)
  const sets = Map.groupBy(records, ({ name, type }) => `${name} ${type}`)
  for (const [key, set] of sets) {
    const value = `5 ${set.map(({ data }) => data).join(',')}`
    entries.set(`record ${key}`, { table: 'record', key, value })
  }
  return entries
}

/** Starts Knot with the records. @returns its port */
async function startKnot(records: readonly NamedRecord[]): Promise<number> {
  const directory = testDirectory()
  const port = 20_000 + among(10_000)
  const zone = [
    `$ORIGIN ${ZONE}.\n$TTL 5\n@ SOA ns.spartan. support.mesosphere.com. 1 60 180 86400 1\n@ 3600 NS ns.spartan.`,
    ...records.map(({ name, type, text }) => `${name}. ${type} ${text}`),
  ]
  writeFileSync(join(directory, 'zone'), `${zone.join('\n')}\n`)
  writeFileSync(
    join(directory, 'knot.conf'),
    `server:
  listen: 127.0.0.1@${port}
  rundir: ${directory}
database:
  storage: ${directory}
log:
  - target: stdout
    any: info
zone:
  - domain: ${ZONE}
    file: ${directory}/zone
    semantic-checks: off
`,
  )
  const child = spawn('/usr/sbin/knotd', ['-c', join(directory, 'knot.conf')])
  const knot = new SupervisedProcess('Knot', child)
  onTestFinished(() => knot.stop())
  await knot.waitForOutput(/zone .* loaded/)
  return port
}

interface Question {
  readonly name: string
  readonly type: (typeof TYPES)[number]
  /** The largest response that the client accepts. Undefined means that it does not use EDNS. */
  readonly sizeBytes: number | undefined
}

function anyQuestion(): Question {
  const name = anyName()
  const isShouted = among(4) === 0
  return {
    name: isShouted ? name.toUpperCase() : name,
    type: oneOf(TYPES),
    sizeBytes: oneOf([undefined, 0, 512, 1232, 4096]),
  }
}

/** A client for either server, which matches responses to queries by id. */
class Client {
  readonly #socket: Socket = createSocket('udp4')
  readonly #waiting = new Map<number, (answer: Packet) => void>()
  readonly #port: number

  constructor(port: number) {
    this.#port = port
    this.#socket.on('message', (packet) => {
      const answer = decode(packet)
      this.#waiting.get(answer.id ?? -1)?.(answer)
    })
    onTestFinished(() => {
      this.#socket.close()
    })
  }

  ask(id: number, { name, type, sizeBytes }: Question): Promise<Packet> {
    const { promise, resolve } = Promise.withResolvers<Packet>()
    this.#waiting.set(id, resolve)
    const opt: Answer = {
      type: 'OPT',
      name: '.',
      udpPayloadSize: sizeBytes ?? 0,
      flags: 0,
    } as Answer
    const additionals = sizeBytes === undefined ? [] : [opt]
    const questions = [{ name, type: type as RecordType }]
    const query = encode({ type: 'query', id, flags: 0x100, questions, additionals })
    this.#socket.send(query, this.#port, '127.0.0.1')
    return promise
  }
}

/** The fields that `dns-packet` decodes but omits from its types. */
interface Heard extends Packet {
  readonly rcode: string
  readonly flag_aa: boolean
  readonly flag_tc: boolean
}

/**
 * Returns the fields that must match. Four differences are intended: we set RA because we forward;
 * we keep as many whole records as fit in a truncated response, where Knot keeps none; we answer
 * ANY with all records, where Knot picks one type; and the serials differ.
 */
function comparable({ type }: Question, answer: Packet): unknown {
  const {
    rcode,
    flag_aa,
    flag_tc,
    answers = [],
    authorities = [],
    additionals = [],
  } = answer as Heard
  const head = { rcode, flag_aa, flag_tc }
  if (flag_tc || type === 'ANY') return { ...head, isEmpty: !flag_tc && answers.length === 0 }
  const texts = (records: readonly Answer[]) =>
    records
      .filter((record) => record.type !== 'OPT')
      .map((record) =>
        JSON.stringify(record)
          .toLowerCase()
          .replace(/"serial":\d+/, ''),
      )
      .sort()
  const hasEdns = additionals.some((record) => record.type === 'OPT')
  const questions = answer.questions?.map(({ name }) => name)
  return { ...head, hasEdns, questions, all: [answers, authorities, additionals].map(texts) }
}

test('answers 10,000 queries like Knot', async (ctx) => {
  await requireFeature(ctx, 'knot')
  const names = new Set(Array.from({ length: 150 }, anyName))
  names.delete(ZONE)
  const records = [...names].flatMap(anyRecords)
  const [port, node] = await Promise.all([startKnot(records), startNode(toEntries(records))])
  const knot = new Client(port)
  const ours = new Client(Number(node.address.split(':')[1]))
  let asked = 0
  const askAll = async (): Promise<void> => {
    while (asked < QUESTIONS) {
      const id = asked++
      const question = anyQuestion()
      const [wanted, given] = await Promise.all([knot.ask(id, question), ours.ask(id, question)])
      const said = JSON.stringify(question)
      expect(comparable(question, given), said).toEqual(comparable(question, wanted))
    }
  }
  await Promise.all(Array.from({ length: AT_ONCE }, askAll))
})
