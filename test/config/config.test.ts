import { describe, expect, test } from 'vitest'
import { API_OPTIONS } from '../../src/config/api-options.ts'
import { composeConfig, type DaemonConfig, parseSelectedOptions } from '../../src/config/config.ts'
import { type ConfigSources, fromFlagValue, listOptions } from '../../src/config/load.ts'
import { STRING_SCHEMA } from '../../src/config/option.ts'
import { ALL_OPTIONS } from '../../src/config/options.ts'

interface Given extends Partial<Omit<ConfigSources, 'file'>> {
  /** The entries of the configuration file, one per line. */
  readonly file?: Readonly<Record<string, unknown>>
}

function sourcesOf({ file = {}, ...others }: Given, mode = 0o600): ConfigSources {
  const entries = Object.entries(file).map(([name, value], index) => {
    return { name, value, place: `c.yaml:${index + 1}` }
  })
  return { environment: {}, flags: {}, ...others, file: { path: 'c.yaml', mode, entries } }
}

function compose(given: Given = {}): DaemonConfig {
  return composeConfig(sourcesOf(given))
}

/** Returns the error message for an invalid configuration. */
function errorMessageFor(given: Given, mode?: number): string {
  try {
    composeConfig(sourcesOf(given, mode))
  } catch (error) {
    expect(error).toMatchObject({ code: 'CONFIG_INVALID' })
    return error instanceof Error ? error.message : ''
  }
  throw new Error('it was accepted')
}

describe('the configuration', () => {
  test('has the expected defaults', () => {
    expect(compose()).toEqual({
      logLevel: 'info',
      logFormat: 'auto',
      catalog: { labelPrefixes: [] },
      nomad: { url: 'auto' },
      docker: '/var/run/docker.sock',
      services: '/etc/navstar/services.yaml',
      mesos: {
        agentUids: [],
        agentUrl: 'auto',
        pollIntervalMs: 250,
        workDirectory: 'auto',
        maxBackoffMs: 60_000,
        timeoutMs: 10_000,
        maxStateBytes: 268_435_456,
      },
      ingress: { ports: [], addresses: [], floating: [] },
      l4lb: {
        dataplane: 'auto',
        bpfNamespaces: 'all',
        pinDirectory: '/sys/fs/bpf/navstar',
        namespaceDirectory: '/run/dcos/cni/l4lb',
        allowed: [],
        ranges: [
          { base: '11.0.0.0', prefixLength: 8 },
          { base: 'fd01:c::', prefixLength: 64 },
        ],
        addressCoolDownMs: 600_000,
        addressDrainMs: 60_000,
      },
      dns: {
        listen: [
          ...['198.51.100.1:53', '198.51.100.2:53', '198.51.100.3:53'],
          '[fd01:d::c633:6401]:53',
        ],
        zone: 'l4lb.thisdcos.directory',
        cnames: [],
        resolvConfPath: '/etc/resolv.conf',
      },
      gossip: {
        listen: { port: 62501 },
        seeds: [],
        stateDirectory: '/var/lib/navstar',
        datagramBytes: 1232,
        probeIntervalMs: 150,
        idleProbeIntervalMs: 1500,
      },
      overlay: {
        vtepRange: { base: '44.128.0.0', prefixLength: 20 },
        vtepRange6: { base: 'fd01:a::', prefixLength: 64 },
        leaseMs: 86_400_000,
        blockRestMs: 600_000,
        projectRange: { base: '10.56.0.0', prefixLength: 13 },
        fastPath: 'auto',
        encrypt: 'auto',
      },
      cni: { socketPath: '/run/navstar/cni.sock', queueDirectory: '/var/lib/navstar/cni' },
      api: {
        listen: '127.0.0.1:62080',
        socketPath: '/run/navstar/admin.sock',
        tokenPath: '/var/lib/navstar/admin-token',
      },
    })
  })

  test('prefers a flag to the environment, and the environment to the file', () => {
    const file = { dataplane: 'ebpf', 'log-level': 'warn', 'admin-listen': '127.0.0.1:1' }
    const environment = { NAVSTAR_LOG_LEVEL: 'debug', NAVSTAR_ADMIN_LISTEN: '127.0.0.1:2' }
    const flags = { 'admin-listen': '127.0.0.1:3' }
    const { l4lb, logLevel, api } = compose({ file, environment, flags })
    expect([l4lb.dataplane, logLevel, api.listen]).toEqual(['ebpf', 'debug', '127.0.0.1:3'])
  })

  test.each([
    ['ip', '10.0.0.7', { nodeIp: '10.0.0.7', mesos: { agentIp: '10.0.0.7' } }],
    ['mesos', 'https://agent:5051', { mesos: { agentUrl: 'https://agent:5051' } }],
    ['docker-host', 'unix:///run/d.sock', { docker: '/run/d.sock' }],
    ['docker-host', 'none', { docker: undefined }],
    ['services-file', 'none', { services: undefined }],
    ['mesos', 'none', { mesos: { agentUrl: undefined } }],
    ['masters', '/etc/master_list', { mesos: { masters: { kind: 'file' } } }],
    [
      'masters',
      'zk://bob:x@a,b:2182/mesos',
      {
        mesos: {
          masters: {
            servers: [
              { host: 'a', port: 2181 },
              { host: 'b', port: 2182 },
            ],
            digest: 'bob:x',
          },
        },
      },
    ],
    [
      'mesos-credential',
      'bob:a:b',
      { mesos: { credential: { kind: 'basic', user: 'bob', password: 'a:b' } } },
    ],
    ['mesos-token', 'abc', { mesos: { credential: { kind: 'bearer', token: 'abc' } } }],
    ['mesos-token', 'dcos:abc', { mesos: { credential: { kind: 'dcos', token: 'abc' } } }],
    ['mesos-poll-interval-ms', '10', { mesos: { pollIntervalMs: 10 } }],
    ['mesos-max-state-bytes', '2147483648', { mesos: { maxStateBytes: 2_147_483_648 } }],
    ['dataplane', 'nftables', { l4lb: { dataplane: 'nftables' } }],
    ['cgroup', '/sys/fs/cgroup/x', { l4lb: { cgroup: '/sys/fs/cgroup/x' } }],
    ['bpf-pin-directory', '/sys/fs/bpf/x', { l4lb: { pinDirectory: '/sys/fs/bpf/x' } }],
    ['vip-range', '10.9.1.1/16', { l4lb: { ranges: [{ base: '10.9.0.0', prefixLength: 16 }] } }],
    ['vip-range', 'none', { l4lb: { ranges: [] } }],
    ['dns-listen', 'none', { dns: { listen: [] } }],
    ['dns-listen', '127.0.0.1:0, [::1]:53', { dns: { listen: ['127.0.0.1:0', '[::1]:53'] } }],
    [
      'dns-upstream',
      '10.0.0.2, Corp.example.=[fd00::2]:5353',
      {
        dns: {
          upstreams: [
            { server: '10.0.0.2', below: '.' },
            { server: '[fd00::2]:5353', below: 'corp.example' },
          ],
        },
      },
    ],
    [
      'dns-cname',
      'Registry.component.thisdcos.directory=master.mesos',
      {
        dns: {
          cnames: [{ name: 'registry.component.thisdcos.directory', target: 'master.mesos' }],
        },
      },
    ],
    ['log-level', 'debug', { logLevel: 'debug' }],
    ['gossip-listen', ':7000', { gossip: { listen: { port: 7000 } } }],
    ['gossip-listen', '10.0.0.1', { gossip: { listen: { address: '10.0.0.1', port: 62_501 } } }],
    ['gossip-listen', '[::]:0', { gossip: { listen: { address: '::', port: 0 } } }],
    ['state-directory', '/srv/navstar', { gossip: { stateDirectory: '/srv/navstar' } }],
    ['gossip-datagram-bytes', '8900', { gossip: { datagramBytes: 8900 } }],
  ])('accepts --%s %s from a flag, the environment and the file', (name, text, expected) => {
    expect(compose({ flags: { [name]: text } })).toMatchObject(expected)
    const { schema = STRING_SCHEMA } = ALL_OPTIONS.find((option) => option.name === name) ?? {}
    expect(compose({ file: { [name]: fromFlagValue(text, schema) } })).toMatchObject(expected)
    const variable = `NAVSTAR_${name.toUpperCase().replaceAll('-', '_')}`
    expect(compose({ environment: { [variable]: text } })).toMatchObject(expected)
  })

  test('accepts networks as a list in the file', () => {
    const networks = ['web', 'db'].map((name, index) => {
      return { name, subnets: [`9.${index}.0.0/16/24`], isolated: true }
    })
    const { overlay } = compose({ file: { networks } })
    expect(overlay.networks).toMatchObject([{ name: 'web' }, { name: 'db', isIsolated: true }])
  })

  test('has the defaults that the help and the schema document', () => {
    for (const { name, defaultText } of ALL_OPTIONS) {
      if (defaultText !== undefined)
        expect(compose({ flags: { [name]: defaultText } })).toEqual(compose())
    }
  })

  test('reads selected options while the rest are invalid', () => {
    const file = { 'admin-listen': '127.0.0.1:1', dataplane: 'xdp', colour: 'red' }
    expect(parseSelectedOptions(API_OPTIONS, sourcesOf({ file }))).toEqual({
      listen: '127.0.0.1:1',
    })
    const wrong = sourcesOf({ file: { 'admin-listen': 62_080 } })
    expect(() => parseSelectedOptions(API_OPTIONS, wrong)).toThrow(
      'c.yaml:1: admin-listen: expected text',
    )
  })

  test.each([
    ['ip', 'agent'],
    ['mesos', 'agent:5051'],
    ['mesos', 'ftp://agent'],
    ['masters', ''],
    ['masters', 'zk://a:2181'],
    ['masters', 'http://a:5050,b:5050'],
    ['mesos-credential', 'nobody'],
    ['mesos-credential', ':secret'],
    ['mesos-token', ''],
    ['mesos-poll-interval-ms', '9'],
    ['mesos-poll-interval-ms', '1e3'],
    ['mesos-poll-interval-ms', '60001'],
    ['mesos-max-state-bytes', '-1'],
    ['dataplane', 'xdp'],
    ['dataplane', 'EBPF'],
    ['cgroup', ''],
    ['bpf-pin-directory', ''],
    ['vip-range', '11.0.0.0/33'],
    ['vip-range', '11.0.0.0/8,12.0.0.0/8'],
    ['dns-listen', '127.0.0.1:53,x'],
    ['dns-upstream', '10.0.0.2:99999'],
    ['dns-cname', 'a.thisdcos.directory'],
    ['dns-cname', 'a.example.com=b'],
    ['dns-cname', 'a.l4lb.thisdcos.directory=b'],
    ['admin-listen', '127.0.0.1'],
    ['log-level', 'loud'],
    ['cluster-id', ''],
    ['cluster-id', 'two words'],
    ['gossip-key-file', ''],
    ['gossip-listen', ':65536'],
    ['gossip-listen', 'node1:62501'],
    ['gossip-seed', '10.0.0.1:1,x'],
    ['gossip-datagram-bytes', '100'],
    ['state-directory', ''],
  ])('rejects --%s %j', (name, text) => {
    expect(errorMessageFor({ flags: { [name]: text } })).toContain(`flag: ${name}`)
  })

  test('reports all problems together, sorted and with their origins', () => {
    const message = errorMessageFor({
      file: { dataplane: 'xdp', colour: 'red', 'vip-rnage': '10.9.0.0/16', 'cluster-id': 'blue' },
      environment: { NAVSTAR_LOG_LEVEL: 'loud', NAVSTAR_COLOUR: 'red', PATH: '/bin' },
      flags: { ip: 'here' },
    })
    expect(message.split('\n')).toEqual([
      'The configuration is invalid:',
      "c.yaml:1: dataplane 'xdp': expected one of auto, ebpf, nftables, ipvs",
      'c.yaml:2: unknown key',
      "c.yaml:3: unknown key 'vip-rnage' (did you mean 'vip-range'?)",
      'c.yaml:4: cluster-id needs gossip-key-file: make one with `navstar cluster keys add --file FILE`',
      "environment: log-level 'loud': expected one of debug, info, warn, error",
      'environment: unknown NAVSTAR_COLOUR',
      "flag: ip 'here': expected an IP address",
    ])
  })

  test('lists effective values with their origins and without secrets', () => {
    const file = { masters: 'zk://bob:hunter2@a:2181/mesos', 'mesos-token': 'hunter2' }
    const flags = { 'mesos-credential': '/etc/credential', dataplane: 'ebpf' }
    const shown = listOptions(
      sourcesOf({ host: { ip: '10.0.0.7' }, file, environment: { NAVSTAR_ZONE: 'r1' }, flags }),
    )
    const shownOf = (wanted: string) => {
      const { value, source } = shown.find(({ name }) => name === wanted) ?? {}
      return `${value} ${source}`
    }
    expect(shownOf('masters')).toBe('zk://(hidden)@a:2181/mesos c.yaml:1')
    expect(shownOf('mesos-token')).toBe('(hidden) c.yaml:2')
    expect(shownOf('mesos-credential')).toBe('/etc/credential flag')
    expect(shownOf('ip')).toBe('10.0.0.7 host')
    expect(shownOf('zone')).toBe('r1 environment')
    expect(shownOf('log-level')).toBe('info default')
  })

  test('rejects secrets in a world-readable file, and suggests a fix', () => {
    const said = 'have access to c.yaml (mode 0644); run: chmod 600 c.yaml'
    expect(errorMessageFor({ file: { 'mesos-token': 'x' } }, 0o100644)).toContain(said)
    const masters = 'zk://bob:x@a:2181/mesos'
    expect(errorMessageFor({ file: { masters } }, 0o100644)).toContain(said)
    const file = { masters: 'zk://a:2181/mesos' }
    expect(composeConfig(sourcesOf({ file }, 0o100644)).mesos.masters).toBeDefined()
  })

  test('keeps secrets out of error messages', () => {
    const token = { 'mesos-token': 4711 }
    expect(errorMessageFor({ file: token })).not.toContain('4711')
    expect(errorMessageFor({ flags: { masters: 'zk://bob:hunter2@a' } })).not.toContain('hunter2')
    expect(errorMessageFor({ flags: { 'mesos-credential': 'hunter2' } })).not.toContain('hunter2')
  })

  test('is deeply frozen', () => {
    const isFrozen = (value: unknown): boolean =>
      typeof value !== 'object' ||
      value === null ||
      (Object.isFrozen(value) && Object.values(value).every(isFrozen))
    expect(isFrozen(compose())).toBe(true)
    expect(isFrozen(compose({ flags: { 'vip-range': '10.9.0.0/16', 'mesos-token': 'x' } }))).toBe(
      true,
    )
  })
})
