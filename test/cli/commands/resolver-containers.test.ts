/** Tests which Docker containers and networks `navstar setup` and its undo report. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import {
  describeContainersAfterRemoval,
  describeContainersAfterSetup,
} from '../../../src/cli/commands/resolver.ts'
import { DNS_DEFAULTS } from '../../../src/dns/config.ts'
import { testDirectory } from '../../context.ts'

/** Each container's name server, and its `HostConfig`. */
const CONTAINERS = {
  older: ['10.0.0.2', {}],
  embedded: ['127.0.0.11', {}],
  newer: ['198.51.100.1', {}],
  explicit: ['10.0.0.9', { Dns: ['10.0.0.9'] }],
  offline: ['10.0.0.2', { NetworkMode: 'none' }],
} as const

test('lists the containers that need a restart, and warns about macvlan networks', async () => {
  const directory = testDirectory()
  const config = { dns: DNS_DEFAULTS, docker: join(directory, 'docker.sock') }
  expect(await describeContainersAfterSetup(config)).toEqual([])

  const bodies: Record<string, unknown> = {
    '/containers/json': Object.keys(CONTAINERS).map((name) => ({ Id: name })),
    '/networks': [
      { Name: 'lan', Driver: 'macvlan' },
      { Name: 'app', Driver: 'bridge' },
    ],
  }
  for (const [name, [server, hostConfig]] of Object.entries(CONTAINERS)) {
    writeFileSync(join(directory, name), `nameserver ${server}\n`)
    bodies[`/containers/${name}/json`] = {
      Name: `/${name}`,
      ResolvConfPath: join(directory, name),
      State: { StartedAt: '2001-01-01T00:00:00.123456789Z' },
      HostConfig: hostConfig,
    }
  }
  const docker = createServer(({ url = '' }, response) => response.end(JSON.stringify(bodies[url])))
  onTestFinished(() => void docker.close())
  await once(docker.listen(config.docker), 'listening')

  expect((await describeContainersAfterSetup(config)).slice(1)).toEqual([
    '  docker restart older embedded',
    expect.stringContaining('the macvlan network lan'),
  ])
  expect((await describeContainersAfterRemoval(config)).slice(1)).toEqual([
    '  docker restart newer',
  ])
})
