/** A daemon recognizes the rules of its predecessor by chain name and digest. */
import { expect, test } from 'vitest'
import { planFirewall } from '../../src/firewall/host-table.ts'
import { applyIptables, readIptables } from '../../src/firewall/iptables.ts'
import { buildAcceptRules } from '../../src/firewall/rules.ts'
import { parseCidr } from '../../src/model/cidr.ts'

test('writes the iptables rules with a digest', async () => {
  const vipRanges = [parseCidr('11.0.0.0/8') ?? expect.unreachable()]
  const rules = buildAcceptRules({ isComplete: true, bridges: ['m-'], vipRanges, endpoints: [] })
  const [table = expect.unreachable()] = await readIptables(
    async () => '*filter\n:FORWARD DROP [0:0]\nCOMMIT\n',
  )
  let written: unknown
  await applyIptables(
    async (_command, _args, input) => {
      written = input
      return ''
    },
    table,
    planFirewall(table, 'NAVSTAR', rules) ?? expect.unreachable(),
  )
  expect(written).toMatchInlineSnapshot(`
    "*filter
    :NAVSTAR - [0:0]
    -A NAVSTAR -i m-+ -j ACCEPT
    -A NAVSTAR -i vtep+ -o m-+ -j ACCEPT
    -A NAVSTAR -i navstar-wg -o m-+ -j ACCEPT
    -A NAVSTAR -o m-+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    -A NAVSTAR -o m-+ -m conntrack --ctstate DNAT -j ACCEPT
    -A NAVSTAR -m connmark --mark 0x1000/0x1000 -j ACCEPT
    -A NAVSTAR -m conntrack --ctorigdst 11.0.0.0/8 -j ACCEPT
    -I FORWARD 1 -m comment --comment "navstar b1fcdf99" -j NAVSTAR
    COMMIT
    "
  `)
})
