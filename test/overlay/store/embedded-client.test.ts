import { expect, test, vi } from 'vitest'
import type { Rpc } from '../../../src/model/node.ts'
import { type HolderView, StoreClient } from '../../../src/overlay/store/embedded-client.ts'
import type { EmbeddedResponse } from '../../../src/overlay/store/embedded-protocol.ts'
import { VirtualClock } from '../../../testbed/fakes/clock.ts'
import { testContext } from '../../context.ts'
import { nodeIdOf } from '../cluster.ts'

const SERVICE = { epoch: 'first', isServing: true, changes: {} }
const SERVING: HolderView = {
  node: nodeIdOf(1),
  location: 'node://192.0.2.1',
  state: 'alive',
  service: SERVICE,
  server: undefined,
}
const UNREACHABLE = { code: 'STORE_UNREACHABLE' }

/** Connects a client to a holder that numbers its tokens. `serve` receives the token of each request. */
async function connect() {
  const clock = new VirtualClock()
  const ctx = testContext(clock)
  let holder = SERVING
  let tokens = 0
  const serve = vi.fn(async (_token: unknown): Promise<EmbeddedResponse> => ({}))
  const rpc: Rpc = {
    define: () => undefined,
    call: async (_, { kind, token }) => (kind === 'store-open' ? ++tokens : serve(token)),
  }
  const client = ctx.scope.own(new StoreClient(ctx, { rpc, holder: () => holder }))
  const setHolder = async (changes: Partial<HolderView>, waitMs = 2500) => {
    holder = { ...SERVING, ...changes }
    client.refresh()
    await clock.advance(waitMs)
  }
  await setHolder({})
  return { clock, client, serve, setHolder, countTokens: () => tokens }
}

test.for<Partial<HolderView>>([
  { node: undefined },
  { state: undefined },
  { state: 'unmanaged' },
  { state: 'dead' },
  { state: 'left' },
  { service: undefined },
  { service: { ...SERVICE, isServing: false } },
])('sends no request to a holder with %o', async (changes) => {
  const { client, serve, setHolder } = await connect()
  await setHolder(changes)
  await expect(client.create('a', '')).rejects.toMatchObject(UNREACHABLE)
  expect(client.problem).toMatchObject(UNREACHABLE)
  expect(serve).not.toHaveBeenCalled()
})

test('holds a request during a short outage, and sends it even to a suspect holder', async () => {
  const { client, serve, setHolder } = await connect()
  await setHolder({ state: 'dead' }, 2499)
  const read = client.read('a')
  await setHolder({ state: 'dead' }, 0)
  await setHolder({ state: 'suspect' }, 0)
  expect(serve).toHaveBeenCalledOnce()
  await read
})

test('reports a write as applied only if the holder returns a version', async () => {
  const { client, serve } = await connect()
  const write = () =>
    Promise.all([client.create('a', 'x'), client.replace('a', 'x', 3), client.remove('a', 4)])
  expect(await write()).toEqual([undefined, undefined, false])
  serve.mockResolvedValue({ version: 4 })
  expect(await write()).toEqual([{ value: 'x', version: 4 }, { value: 'x', version: 4 }, true])
})

test('replaces its token after a timeout, which voids the delayed request', async () => {
  const { clock, client, serve } = await connect()
  serve.mockRejectedValueOnce(new Error('timeout'))
  await expect(client.create('a', '')).rejects.toMatchObject(UNREACHABLE)
  await Promise.all([client.read('a'), clock.advance(2000)])
  expect(serve.mock.calls).toEqual([['1'], ['2']])
})

test('obtains a token from a fenced holder as soon as that is alive', async () => {
  const { setHolder, countTokens } = await connect()
  const service = { ...SERVICE, epoch: 'second', isServing: false }
  await setHolder({ service, state: 'dead' })
  expect(countTokens()).toBe(1)
  await setHolder({ service })
  expect(countTokens()).toBe(2)
})

test('notifies a watcher when its path changes, and after an outage', async () => {
  const { client, setHolder } = await connect()
  const watcher = vi.fn()
  client.watch('', watcher)
  await setHolder({ service: { ...SERVICE, changes: { other: 1 } } })
  await setHolder({ service: { ...SERVICE, changes: { '': 1 } } })
  expect(watcher).toHaveBeenCalledOnce()
  await setHolder({ state: 'dead' })
  watcher.mockClear()
  await setHolder({})
  expect(watcher).toHaveBeenCalledOnce()
})

test('sends nothing to the old holder once it is closed', async () => {
  const { client, serve } = await connect()
  client.close()
  await expect(client.create('a', '')).rejects.toMatchObject(UNREACHABLE)
  expect(serve).not.toHaveBeenCalled()
})
