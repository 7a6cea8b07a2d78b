import { expect, test } from 'vitest'
import { splitLabels } from '../../../src/discovery/docker/image-labels.ts'

const BUILT = { 'com.docker.compose.project': 'shop', 'com.docker.compose.service': 'web' }
const STARTED = { ...BUILT, 'com.docker.compose.container-number': '1' }
const ROUTE = { VIP_0_PUBLISH: '80', 'traefik.enable': 'true', 'prometheus.io/scrape': 'true' }

test.for([
  ['a VIP and a project', { ...STARTED, VIP_0: '/web:80' }, {}],
  ['additions to the operator’s VIP', ROUTE, { VIP_0: '/web:80' }],
  ['an allocation of Nomad', { 'com.hashicorp.nomad.alloc_id': 'a' }, {}],
  ['a VIP that the operator overrides', { vip: '/a:80' }, { vip: '/b:80' }],
  ['the project that built and starts it', { ...BUILT, ...ROUTE }, STARTED],
] as const)('only the given labels count if the image has %s', ([, ofImage, given]) => {
  expect(splitLabels({ ...ofImage, ...given }, ofImage).own).toEqual(given)
})

test('labels without an effect are not reported', () => {
  const labels = { maintainer: 'a', 'vipps.team': 'b', VIP_0: '/web:80' }
  expect(splitLabels(labels, labels).ignored).toEqual({ VIP_0: '/web:80' })
})
