import { describe, expect, test } from 'vitest'
import { parseMasters } from '../../../../src/discovery/config.ts'
import { formatMasters } from '../../../../src/discovery/mesos/master/detector.ts'

const zookeeper = (host: string, port = 2181) => ({ host, port })

describe('parseMasters', () => {
  test.each([
    [
      'zk://a:2181,10.0.0.2,[fd01::3]:2182/mesos',
      {
        kind: 'zookeeper',
        servers: [zookeeper('a'), zookeeper('10.0.0.2'), zookeeper('fd01::3', 2182)],
        path: '/mesos',
      },
    ],
    [
      'zk://bob:p@ss:w/rd@a:2181/dcos/mesos/',
      {
        kind: 'zookeeper',
        servers: [zookeeper('a')],
        path: '/dcos/mesos',
        digest: 'bob:p@ss:w/rd',
      },
    ],
    [
      'http://a:5050, https://10.0.0.2,http://[fd01::3]:80/',
      {
        kind: 'addresses',
        masters: ['http://a:5050', 'https://10.0.0.2:5050', 'http://[fd01::3]:80'],
      },
    ],
    [
      'http://a:8181/exhibitor/v1/cluster/list',
      { kind: 'exhibitor', url: 'http://a:8181/exhibitor/v1/cluster/list', path: '/mesos' },
    ],
    [
      'https://a/exhibitor/v1/cluster/list#/other',
      { kind: 'exhibitor', url: 'https://a/exhibitor/v1/cluster/list', path: '/other' },
    ],
    ['/opt/mesosphere/etc/master_list', { kind: 'file', path: '/opt/mesosphere/etc/master_list' }],
    ['file:///etc/masters', { kind: 'file', path: '/etc/masters' }],
  ])('accepts %s', (text, masters) => {
    expect(parseMasters(text)).toEqual(masters)
  })

  test.each([
    ['', 'expected zk://'],
    ['a:5050', 'expected zk://'],
    ['ftp://a', 'expected zk://'],
    ['file://relative', 'expected zk://'],
    ['/etc/', 'expected zk://'],
    ['zk://a:2181', 'a path after the servers'],
    ['zk://a:2181/', 'a path after the servers'],
    ['zk:///mesos', 'server 1 of ZooKeeper'],
    ['zk://a:2181,,b/mesos', 'server 2 of ZooKeeper'],
    ['zk://a:99999/mesos', 'server 1 of ZooKeeper'],
    ['zk://10.0.0.256/mesos', 'server 1 of ZooKeeper'],
    ['zk://a//mesos', 'not a valid ZooKeeper path'],
    ['zk://a/../mesos', 'not a valid ZooKeeper path'],
    ['zk://bob@a:2181/mesos', 'expected user:password'],
    ['http://', 'master 1 is no'],
    ['http://a:5050,b:5050', 'master 2 is no'],
    ['http://a:5050/api/v1', 'master 1 is no'],
    ['http://u:p@a:5050', 'master 1 is no'],
    ['http://u:p@a/exhibitor/v1/cluster/list', 'must not contain credentials'],
  ])('rejects %j', (text, problem) => {
    expect(() => parseMasters(text)).toThrow(problem)
  })

  test.each(['zk://bob:hunter2@a:99999/mesos', 'zk://bob:hunter2/mesos', 'http://bob:hunter2@a'])(
    'omits the password from the error for %s',
    (text) => {
      expect(() => parseMasters(text)).toThrow(/^((?!hunter2).)*$/)
    },
  )

  test.each([
    ['zk://bob:hunter2@a,[fd01::1]:1/mesos', 'zk://a:2181,[fd01::1]:1/mesos'],
    ['http://a,https://[fd01::1]', 'http://a:5050,https://[fd01::1]:5050'],
    ['/etc/master_list', '/etc/master_list'],
    ['http://a/exhibitor/v1/cluster/list', 'http://a/exhibitor/v1/cluster/list#/mesos'],
  ])('%s is shown without its password', (text, shown) => {
    expect(formatMasters(parseMasters(text))).toBe(shown)
  })
})
