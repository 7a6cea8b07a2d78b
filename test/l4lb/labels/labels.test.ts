import { describe, expect, test } from 'vitest'
import { parseVipLabel } from '../../../src/model/vip-binding.ts'

/**
 * A label with its expected VIP and port. The tests in `test/model` cover more names and addresses.
 */
const GOOD = [
  ['/web:80', 'web.marathon', 80],
  ['/group/My_App.v2:443', 'groupmy-app.v2.marathon', 443],
  ['a:b:80', 'ab.marathon', 80],
  ['[web]:80', 'web.marathon', 80],
  ['1.2.3.256:80', '1.2.3.256.marathon', 80],
  ['198.51.100.77:65535', '198.51.100.77', 65535],
  ['FD01:C:0:0::5:8080', 'fd01:c::5', 8080],
  ['[fd01:c::5]:8080', 'fd01:c::5', 8080],
  ['::1:80', '::1', 80],
  ['::ffff:10.1.2.3:80', '10.1.2.3', 80],
  ['/web:+80', 'web.marathon', 80],
  ['/web:0080', 'web.marathon', 80],
] as const

const BAD_PORTS = ['', '0', '-1', 'abc', '80 ', '8 0', '0x50', '1e2', '80.5', '65536', '٨٠']
const BAD = [
  ...['/web', '80', ''].map((label) => [label, 'no port'] as const),
  ...[...BAD_PORTS, '9'.repeat(20)].map((port) => [`/web:${port}`, '1 to 65535'] as const),
  ...[':80', '///:80', '...:80', '日本:80', '\0:80'].map(
    (each) => [each, 'no characters that are valid'] as const,
  ),
]

describe('a VIP label', () => {
  test.each(GOOD)('%s is %s port %i', (label, expected, port) => {
    const vip = { [/^[\d.]+$|:/.test(expected) ? 'address' : 'name']: expected }
    expect(parseVipLabel(label, 'marathon')).toMatchObject({ vip, port })
  })

  test.each(BAD)('%j is rejected: %s', (label, reason) => {
    const cause = expect.stringContaining(reason)
    expect(parseVipLabel(label, 'marathon')).toMatchObject({ code: 'LABEL_INVALID', cause })
  })

  test('keeps the raw label and the framework, which distinguish VIPs with the same name', () => {
    expect(parseVipLabel('/Web:80', 'Marathon EE')).toHaveProperty('vip', {
      kind: 'named',
      label: 'web',
      rawLabel: '/Web',
      framework: 'Marathon EE',
      name: 'web.marathonee',
    })
  })

  test('needs a framework with a DNS form only when it is a name', () => {
    expect(parseVipLabel('/web:80', '/')).toHaveProperty(
      'cause',
      expect.stringContaining('framework name'),
    )
    expect(parseVipLabel('10.1.2.3:80', '/')).toHaveProperty('vip.kind', 'address')
  })

  test.each([250, 300])('with a name of %i characters gets the hint to shorten it', (length) => {
    const parsed = parseVipLabel(`/${'abcd.'.repeat(length / 5)}:80`, 'marathon')
    expect(parsed).toHaveProperty('hint', expect.stringMatching(/^Shorten/))
  })

  test('is truncated in the error message if it is long', () => {
    const parsed = parseVipLabel('x'.repeat(10_000), 'marathon')
    expect(parsed).toHaveProperty('attempt', expect.stringMatching(/^.{0,120}$/))
  })
})
