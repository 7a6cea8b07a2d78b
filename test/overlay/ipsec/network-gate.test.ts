import { expect, test } from 'vitest'
import { IpsecReadiness, type IpsecVerdict } from '../../../src/overlay/ipsec/sync.ts'
import { networkOf, tableOfNetworks } from '../cluster.ts'

const OPEN = networkOf('open', [])
const SECRET = { ...networkOf('secret', []), isEncrypted: true } as const

test('allows encrypted networks once plaintext is blocked, and keeps them allowed', () => {
  let decision: IpsecVerdict = 'undecided'
  const networks = tableOfNetworks([OPEN, SECRET])
  const gate = new IpsecReadiness(networks, () => decision)
  const seen = () => {
    gate.refresh()
    const { rows, isComplete } = gate.allowedNetworks.snapshot
    return { names: [...rows.keys()], isComplete }
  }
  expect(gate.isNeeded).toBe(true)
  expect(seen()).toEqual({ names: ['open'], isComplete: false })
  decision = 'pass'
  expect(seen()).toEqual({ names: ['open', 'secret'], isComplete: true })
  decision = 'undecided'
  expect(seen()).toEqual({ names: ['open', 'secret'], isComplete: true })
  networks.replace(new Map([[OPEN.name, OPEN]]))
  expect(seen()).toEqual({ names: ['open'], isComplete: true })
})

test('allows only plaintext networks if the kernel cannot encrypt', () => {
  const gate = new IpsecReadiness(tableOfNetworks([OPEN, SECRET]), () => 'stop')
  gate.refresh()
  expect([...gate.allowedNetworks.snapshot.rows.keys()]).toEqual(['open'])
  expect(gate.allowedNetworks.snapshot.isComplete).toBe(true)
})
