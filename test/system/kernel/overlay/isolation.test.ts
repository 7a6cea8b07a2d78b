/** Tests network isolation between every pair of containers, on the same host and across hosts. */
import { describe, expect, test } from 'vitest'
import type { NetworkName } from '../../../../src/model/network.ts'
import { type PolicyFixture, seenBy, usePolicyFixture, type Way } from './fixture.ts'
import { addressOf, CONTAINERS, type Site } from './network.ts'
import { sendSpoofed } from './spoofing.ts'

/**
 * Each transport with the error that a rejected client sees, from a TCP reset or an ICMP
 * "prohibited".
 */
const WAYS: readonly (Way & { readonly refusal: string })[] = [
  { family: 4, transport: 'tcp', refusal: 'ECONNREFUSED' },
  { family: 4, transport: 'udp connected', refusal: 'EHOSTUNREACH' },
  { family: 6, transport: 'tcp', refusal: 'ECONNREFUSED' },
  { family: 6, transport: 'udp connected', refusal: 'EACCES' },
]

/**
 * Tries each transport between every pair of containers, and returns the unexpected outcomes.
 *
 * @param open the pairs of different networks that may connect, each as `CLIENT SERVER`
 */
async function findViolations(
  fixture: PolicyFixture,
  open: readonly string[],
): Promise<readonly string[]> {
  const trials = CONTAINERS.flatMap((from) => CONTAINERS.map((to) => ({ from, to })))
  const found = trials.map(async ({ from, to }) => {
    const [client, server] = [from, to].map(networkOf)
    const isOpen = client === server || open.includes(`${client} ${server}`)
    const outcomes: string[] = []
    for (const { refusal, ...way } of WAYS) {
      const outcome = seenBy(await fixture.visit(from, to, way))
      const wanted = isOpen ? addressOf(from, way.family) : refusal
      if (outcome !== wanted)
        outcomes.push(`${from} → ${to} ${way.transport} v${way.family}: ${outcome}`)
    }
    return outcomes
  })
  return (await Promise.all(found)).flat()
}

describe('networks', () => {
  const fixture = usePolicyFixture()

  test('that are isolated reach only themselves and the networks that allow them', async () => {
    await fixture().change((tables) => {
      tables.setNetwork('red', { isIsolated: true })
      tables.setNetwork('blue', { isIsolated: true, allows: ['open' as NetworkName] })
    })
    expect(await findViolations(fixture(), ['open other', 'other open', 'open blue'])).toEqual([])
    await fixture().change((tables) => {
      tables.setNetwork('blue', { isIsolated: true })
      tables.setNetwork('other', { allows: ['red', 'blue'] as NetworkName[] })
    })
    const open = ['open other', 'other open', 'red other', 'blue other']
    expect(await findViolations(fixture(), open)).toEqual([])
  })

  test('that are isolated cannot be entered or left with a spoofed source address', async () => {
    await fixture().change((tables) => {
      tables.setNetwork('red', { isIsolated: true })
      tables.setNetwork('blue', {})
      tables.setNetwork('other', {})
    })
    const [red4, red6, open4] = ['9.3.1.77', 'fd09:3:0:1::77', '9.1.1.77']
    expect(await sendSpoofed(fixture(), ['red-h1', red4, 'red-h2'])).toBe(1)
    expect(await sendSpoofed(fixture(), ['red-h1', red6, 'red-h2'])).toBe(1)
    expect(await sendSpoofed(fixture(), ['open-h1', red4, 'blue-h1'])).toBe(0)
    expect(await sendSpoofed(fixture(), ['open-h1', red4, 'red-h1'])).toBe(0)
    expect(await sendSpoofed(fixture(), ['open-h1', red6, 'red-h2'])).toBe(0)
    expect(await sendSpoofed(fixture(), ['open-h1', '198.18.0.7', 'red-h1'])).toBe(0)
    expect(await sendSpoofed(fixture(), ['red-h1', open4, 'open-h1'])).toBe(0)
    expect(await sendSpoofed(fixture(), ['red-h1', '198.18.0.7', 'open-h2'])).toBe(0)
    expect(await sendSpoofed(fixture(), ['open-h1', '198.18.0.7', 'blue-h1'])).toBe(1)
  })
})

function networkOf(site: Site): string {
  return site.split('-')[0] ?? ''
}
