import { expect, it } from 'vitest'
import { type BackendEvidence, diagnoseBackend } from '../../src/connect/diagnosis.ts'
import { ip, port } from '../l4lb/records.ts'

it('blames neither the host nor a firewall for a task that has lost its interface', () => {
  const address = ip('10.74.1.2')
  const inspection = {
    port: 80,
    hasNamespace: false,
    addresses: [address],
    isReachableLocally: false,
  }
  const evidence: BackendEvidence = {
    destination: { address, port: port(80), protocol: 'tcp' },
    task: 'web',
    node: { host: '10.0.0.2', state: 'alive', isSelf: false },
    error: 'EHOSTUNREACH',
    hasRoute: true,
    policy: undefined,
    inspection,
    clientHost: '10.0.0.1',
    isReachableFromHost: undefined,
    isTunnelUp: true,
  }
  expect(diagnoseBackend(evidence).code).toBe('detached')
  const unreadable = { ...inspection, hasNamespace: true }
  expect(diagnoseBackend({ ...evidence, inspection: unreadable }).code).toBe('timeout')
  expect(diagnoseBackend({ ...evidence, inspection: undefined }).code).toBe('timeout')
})
