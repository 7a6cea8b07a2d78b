import { once } from 'node:events'
import { chmod, mkdir, rm } from 'node:fs/promises'
import { connect, type Server } from 'node:net'
import { dirname } from 'node:path'

/** Listens on a unix socket that only this user and root can open; a stale one is replaced. @throws Error */
export async function listenForOwner(
  server: Server,
  options: { readonly path: string; readonly backlog?: number },
): Promise<void> {
  const { path } = options
  await mkdir(dirname(path), { recursive: true })
  if (await isAnswered(path)) throw new Error('another daemon listens there')
  await rm(path, { force: true })
  await once(server.listen(options), 'listening')
  await chmod(path, 0o600).catch((error) => {
    server.close()
    throw error
  })
}

async function isAnswered(path: string): Promise<boolean> {
  const probe = connect(path)
  try {
    await once(probe, 'connect')
    return true
  } catch {
    return false
  } finally {
    probe.destroy()
  }
}
