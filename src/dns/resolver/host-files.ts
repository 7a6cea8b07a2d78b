/**
 * The files that make this host ask navstar. /etc/resolv.conf becomes one of ours, also where it was a link: so every
 * container copies addresses that it can reach. What was there stands beside it, as it was.
 */
import { existsSync } from 'node:fs'
import { copyFile, link, lstat, mkdir, open, rename, rm } from 'node:fs/promises'
import { dirname } from 'node:path'
import { NavstarError } from '../../base/error.ts'
import { replaceFile } from '../../base/replace-file.ts'
import { run } from '../../base/run.ts'
import type { Ip } from '../../model/ip.ts'
import { DROP_INS, POINTED_MARK } from './drop-ins.ts'
import { formerText, keptPath, RESOLV_CONF, readText } from './host-resolvers.ts'
import { isPointed, pointedText } from './resolv-conf.ts'

/** A file that is to be written; without a text it goes, or becomes what it was. */
export interface FileChange {
  readonly path: string
  readonly text?: string
}

const FILE_MODE = 0o644

/** What differs from a host that asks these servers. */
export async function changesToPoint(servers: readonly Ip[]): Promise<readonly FileChange[]> {
  const wanted = [
    ...DROP_INS.filter((each) => each.isNeeded()).map((each) => {
      return { path: each.path, text: each.text(servers) }
    }),
    { path: RESOLV_CONF, text: pointedText(await formerText(), servers) },
  ]
  const texts = await Promise.all(wanted.map(({ path }) => readText(path)))
  return wanted.filter(({ text }, index) => text !== texts[index])
}

/**
 * What of ours there is to take back. The mark goes first, or the upkeep would point the host again. Then resolv.conf,
 * so that its owner may write it anew.
 */
export async function changesToUndo(): Promise<readonly FileChange[]> {
  const isOurs = isPointed(await readText(RESOLV_CONF)) || (await exists(keptPath()))
  const dropIns = DROP_INS.map(({ path }) => path).filter((path) => existsSync(path))
  const mark = dropIns.filter((path) => path === POINTED_MARK)
  return [...new Set([...mark, ...(isOurs ? [RESOLV_CONF] : []), ...dropIns])].map((path) => ({
    path,
  }))
}

/** Carries changes out, in order. @throws NavstarError `HOST_RESOLVER_REFUSED` */
export async function changeHost(changes: readonly FileChange[]): Promise<void> {
  for (const { path, text } of changes) {
    try {
      if (path === RESOLV_CONF) await (text === undefined ? restore() : point(text))
      else await changeDropIn(path, text)
    } catch (cause) {
      throw new NavstarError('HOST_RESOLVER_REFUSED', { attempt: `change ${path}`, cause })
    }
  }
}

async function changeDropIn(path: string, text: string | undefined): Promise<void> {
  if (text === undefined) await rm(path)
  else {
    await mkdir(dirname(path), { recursive: true })
    await replaceFile(path, text, FILE_MODE)
  }
  const service = DROP_INS.find((each) => each.path === path)?.service
  if (service !== undefined) await run('systemctl', ['try-reload-or-restart', service])
}

async function point(text: string): Promise<void> {
  if (!isPointed(await readText(RESOLV_CONF))) await keep()
  await replaceFile(RESOLV_CONF, text, FILE_MODE).catch(unlessMounted(text))
}

/** The file or link itself, with owner and times; a copy where it is a mount. */
async function keep(): Promise<void> {
  if (!(await exists(RESOLV_CONF))) return rm(keptPath(), { force: true })
  const draft = `${keptPath()}.new`
  await rm(draft, { force: true })
  await link(RESOLV_CONF, draft).catch(() => copyFile(RESOLV_CONF, draft))
  await rename(draft, keptPath())
}

async function restore(): Promise<void> {
  // Who has written a newer one meanwhile knows better.
  if (!isPointed(await readText(RESOLV_CONF))) return rm(keptPath())
  if (!(await exists(keptPath()))) return rm(RESOLV_CONF) // there was none
  const text = await readText(keptPath())
  await rename(keptPath(), RESOLV_CONF).catch(unlessMounted(text))
  await rm(keptPath(), { force: true })
}

/** Also a dangling link, as to the file of a systemd-resolved that is stopped. */
function exists(path: string): Promise<boolean> {
  return lstat(path).then(() => true, isMissing)
}

/** @throws Error any other */
function isMissing(error: NodeJS.ErrnoException): false {
  if (error.code !== 'ENOENT') throw error
  return false
}

/** Docker mounts the file into containers: it can be written, not replaced. It is never empty meanwhile. */
function unlessMounted(text: string): (error: NodeJS.ErrnoException) => Promise<void> {
  return async (error) => {
    if (error.code !== 'EBUSY') throw error
    const file = await open(RESOLV_CONF, 'r+')
    try {
      await file.write(text, 0)
      await file.truncate(Buffer.byteLength(text))
    } finally {
      await file.close()
    }
  }
}
