/** Fuzz targets for the gossip records of kind `names`. */
import fc from 'fast-check'
import { type DnsPayload, decodePayload, encodePayload } from '../../src/dns/zones/codec.ts'
import { arbitraryDnsSourceData, getGossipRecordKey } from '../dns/zones/any-name-source.ts'
import type { FuzzedDecoder } from './decoder.ts'

function decoderOf(kind: DnsPayload['kind']): FuzzedDecoder<DnsPayload> {
  const key = getGossipRecordKey({ kind } as DnsPayload)
  const encode = (source: DnsPayload) => encodePayload(key, source).value
  return {
    name: `dns/${kind}`,
    corpus: (seed) => {
      const sources = fc.sample(arbitraryDnsSourceData, { numRuns: 900, seed })
      return sources.filter((each) => each.kind === kind).map(encode)
    },
    decode: (value) => decodePayload({ key, schema: 1, value }),
    encode,
  }
}

export const DNS_DECODERS: readonly FuzzedDecoder[] = [
  decoderOf('task'),
  decoderOf('node'),
  decoderOf('masters'),
]
