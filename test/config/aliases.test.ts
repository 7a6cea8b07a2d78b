import { describe, expect, test } from 'vitest'
import { runDaemonCommand } from '../../src/cli/commands/agent.ts'
import { formatCommandHelp } from '../../src/cli/help.ts'
import { parseFlags } from '../../src/cli/parse.ts'
import { composeConfig } from '../../src/config/config.ts'
import { decodeLastGoodConfig } from '../../src/config/load.ts'

const NOTHING = { environment: {}, flags: {} }

describe.each([
  ['plane', 'dataplane', 'ipvs'],
  ['services', 'services-file', '/etc/other.yaml'],
  ['docker', 'docker-host', '/run/other.sock'],
  ['docker-socket', 'docker-ipam-socket', '/run/ipam.sock'],
  ['pin-directory', 'bpf-pin-directory', '/sys/fs/bpf/other'],
  ['gossip-rest-probe-interval-ms', 'gossip-idle-probe-interval-ms', 1234],
])('%s, the previous name of %s', (alias, name, value) => {
  const flags = { 'overlay-store': '/tmp/claims.db' }
  const expected = () => composeConfig({ ...NOTHING, flags: { ...flags, [name]: String(value) } })

  test('works as a flag', () => {
    expect(parseFlags(runDaemonCommand, [`--${alias}=${value}`]).values).toEqual({
      [name]: `${value}`,
    })
  })

  test('works as an environment variable', () => {
    const variable = `NAVSTAR_${alias.toUpperCase().replaceAll('-', '_')}`
    expect(composeConfig({ flags, environment: { [variable]: String(value) } })).toEqual(expected())
  })

  test('works as a key of the file, also in the last good configuration', () => {
    const saved = { path: 'a.yaml', mode: 0o600, entries: [{ name: alias, value, place: 'a:1' }] }
    const file = decodeLastGoodConfig(JSON.stringify({ version: 1, file: saved }))?.file
    expect(composeConfig({ ...NOTHING, flags, file })).toEqual(expected())
  })

  test('does not appear in the help', () => {
    expect(formatCommandHelp(runDaemonCommand)).toContain(`--${name} `)
    expect(formatCommandHelp(runDaemonCommand)).not.toContain(`--${alias} `)
  })
})

test('prefers the current name if one source has both', () => {
  const environment = { NAVSTAR_DATAPLANE: 'ipvs', NAVSTAR_PLANE: 'ebpf' }
  expect(composeConfig({ ...NOTHING, environment }).l4lb.dataplane).toBe('ipvs')
})

test('lets a flag with the previous name override the environment', () => {
  const { values: flags } = parseFlags(runDaemonCommand, ['--plane', 'ebpf'])
  const environment = { NAVSTAR_DATAPLANE: 'ipvs' }
  expect(composeConfig({ flags, environment }).l4lb.dataplane).toBe('ebpf')
})
