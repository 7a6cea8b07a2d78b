import { expect, it } from 'vitest'
import { type BackendEvidence, diagnoseBackend } from '../../src/connect/diagnosis.ts'
import { ip, port } from '../l4lb/records.ts'

it('blames neither the host nor a firewall for a task that has lost its interface', () => {
  const address = ip('10.74.1.2')
  const evidence: BackendEvidence = {
    destination: { address, port: port(80), protocol: 'tcp' },
    task: 'web',
    node: { host: '10.0.0.2', state: 'alive', isSelf: false },
    error: 'EHOSTUNREACH',
    hasRoute: true,
    policy: undefined,
    inspection: { port: 80, addresses: [address], isReachableLocally: false },
    clientHost: '10.0.0.1',
    isReachableFromHost: undefined,
    isTunnelUp: true,
  }
  expect(diagnoseBackend(evidence).code).toBe('detached')
  expect(diagnoseBackend({ ...evidence, inspection: undefined }).code).toBe('timeout')
})
