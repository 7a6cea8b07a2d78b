import { expect, test } from 'vitest'
import { checkNeighbourTables } from '../../src/doctor/doctor.ts'

test('warns when the neighbour tables are too small for the cluster', async () => {
  const read = async () => '1024\n'
  expect(await checkNeighbourTables(100, read)).toMatchObject([
    { verdict: 'pass' },
    { verdict: 'pass' },
  ])
  expect(await checkNeighbourTables(3000, read)).toMatchObject([
    { verdict: 'warn', hint: expect.stringContaining('net.ipv4.neigh.default.gc_thresh3=') },
    { verdict: 'warn', hint: expect.stringContaining('net.ipv6.neigh.default.gc_thresh3=') },
  ])
})
