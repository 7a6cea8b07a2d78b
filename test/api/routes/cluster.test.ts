import { expect, test } from 'vitest'
import { serveRelayed } from '../../../src/api/routes/cluster.ts'

test.each(['POST /v1/navstar/leave', '/v1/navstar/keys', '/v1/config'])(
  'a peer can read the status, but cannot request %s',
  async (path) => {
    const routes = { '/v1/navstar/status': () => 'status', [path]: () => 'private' }
    expect(await serveRelayed(routes, '/v1/navstar/status', '')).toBe('status')
    await expect(serveRelayed(routes, path, '')).rejects.toMatchObject({ code: 'ADMIN_NOT_FOUND' })
  },
)
