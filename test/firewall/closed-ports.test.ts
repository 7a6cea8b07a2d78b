import { expect, test } from 'vitest'
import {
  checkUfw,
  checkUfwOverlay,
  type NodeLink,
  type NodePort,
} from '../../src/firewall/closed-ports.ts'
import { cidr } from '../overlay/cluster.ts'

const LINK: NodeLink = { name: 'eth1', subnets: [cidr('10.0.1.0/24')], hasSiblings: false }
const PORT: NodePort = { port: 62_501, protocol: 'tcp' }
const ALLOW = 'ufw allow 62501/tcp'

test.each([
  ['DROP', '-p tcp -m tcp --dport 22 -j ACCEPT', ALLOW],
  ['DROP', '-p udp -m udp --dport 62501 -j ACCEPT', ALLOW],
  ['DROP', '-i eth0 -j ACCEPT', ALLOW],
  ['DROP', '-s 192.0.2.7/32 -j ACCEPT', ALLOW],
  ['ACCEPT', '-i eth1 -j DROP', 'ufw prepend allow in on eth1 to any port 62501 proto tcp'],
  ['ACCEPT', '-p tcp -m tcp --dport 25 -j DROP', undefined],
  ['DROP', '-i eth+ -j ACCEPT', undefined],
  ['DROP', '-s 10.0.0.0/8 -j ACCEPT', undefined],
  ['DROP', '-s 192.0.2.7/32 -p tcp -m multiport --dports 80,62000:63000 -j ACCEPT', undefined],
])('ufw with the policy %s and the rule %s needs the command %s', (policy, rule, command) => {
  const saved = `:INPUT ${policy} [0:0]\n-A ufw-before-input -j ufw-user-input\n-A ufw-user-input ${rule}\n`
  expect(checkUfw(saved, 'in', LINK, [PORT])[0]?.commands.join()).toBe(command)
})

test('a disabled ufw blocks nothing', () => {
  expect(checkUfw(':INPUT DROP [0:0]\n-A INPUT -j ufw-before-input\n', 'in', LINK, [PORT])).toEqual(
    [],
  )
})

test.each([
  [
    'DROP',
    '-p udp -m udp --dport 53 -j ACCEPT',
    ['ufw allow out 62501/tcp', 'ufw allow out on m-+'],
  ],
  ['DROP', '-o eth1 -j ACCEPT', ['ufw allow out on m-+']],
  ['DROP', '-d 10.0.0.0/8 -j ACCEPT', []],
  ['ACCEPT', '-o m-+ -j DROP', []],
])('ufw with the outgoing policy %s and the rule %s needs %j', (policy, rule, commands) => {
  const saved = `:OUTPUT ${policy} [0:0]\n-A ufw-before-output -j ufw-user-output\n-A ufw-user-output ${rule}\n`
  const closed = [...checkUfw(saved, 'out', LINK, [PORT]), ...checkUfwOverlay(saved, ['m-+'])]
  expect(closed.flatMap((each) => each.commands)).toEqual(commands)
})
