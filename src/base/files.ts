/**
 * File helpers. They write files atomically through a temporary file, read JSON files, and
 * check the permissions of files with secrets. They also detect changes with `stat` or inotify, so
 * that an unchanged file need not be read again.
 */
import {
  type FSWatcher,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  watch,
  writeFileSync,
} from 'node:fs'
import { link, mkdir, open, readdir, readFile, rename, rm } from 'node:fs/promises'
import { basename, dirname } from 'node:path'
import type * as v from 'valibot'
import { type Clock, timeToNextPeriodMs, waitForCallback } from './clock.ts'
import { fallBack } from './errors.ts'
import { parseJson } from './schema.ts'
import type { Closeable } from './scope.ts'

/** Replaces a file atomically, so that a reader sees either the old or the new content. */
export async function replaceFile(path: string, content: string, mode = 0o600): Promise<void> {
  const tempPath = await writeTempFile(path, content, mode)
  try {
    await rename(tempPath, path)
  } catch (error) {
    await rm(tempPath, { force: true })
    throw error
  }
}

/**
 * Creates a file atomically, along with its directory. Returns false if the file already exists.
 */
export async function createFileIfAbsent(path: string, content: string): Promise<boolean> {
  await mkdir(dirname(path), { recursive: true })
  const tempPath = await writeTempFile(path, content)
  try {
    await link(tempPath, path)
    return true
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'EEXIST') return false
    throw error
  } finally {
    await rm(tempPath, { force: true })
  }
}

/**
 * A synchronous {@link replaceFile}. Unless `isDurable` is set, it omits the fsync, so the content
 * survives a process crash but not a power loss.
 */
export function replaceFileSync(path: string, content: string, isDurable = false): void {
  const tempPath = nextTempPath(path)
  try {
    writeFileSync(tempPath, content, { mode: 0o600, flush: isDurable })
    renameSync(tempPath, path)
  } catch (error) {
    rmSync(tempPath, { force: true })
    throw error
  }
}

async function writeTempFile(path: string, content: string, mode = 0o600): Promise<string> {
  const tempPath = nextTempPath(path)
  await rm(tempPath, { force: true }) // A leftover file could have different permissions.
  const file = await open(tempPath, 'wx', 0o600)
  try {
    await file.writeFile(content)
    await file.chmod(mode) // Unlike the mode of `open`, this ignores the umask.
    await file.sync()
    return tempPath
  } catch (error) {
    await rm(tempPath, { force: true })
    throw error
  } finally {
    await file.close()
  }
}

let tempFileCount = 0

function nextTempPath(path: string): string {
  return `${path}.${process.pid}-${tempFileCount++}.draft`
}

/** Reads a text file. Returns undefined if it does not exist, and throws on any other error. */
export async function readOptionalFile(path: string): Promise<string | undefined> {
  try {
    return await readFile(path, 'utf8')
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined
    throw error
  }
}

/** Returns '' for a missing or unreadable file. */
export function tryReadTextSync(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}

/** Returns undefined if the file is missing or unreadable, or does not match the schema. */
export async function readJsonFile<Schema extends v.GenericSchema>(
  path: string,
  schema: Schema,
): Promise<v.InferOutput<Schema> | undefined> {
  return parseJson(
    schema,
    await readFile(path).catch(fallBack('', 'ENOENT', 'EACCES', 'EISDIR', 'ENOTDIR')),
  )
}

/**
 * Checks that only the owner can access a file that contains a secret.
 *
 * @returns a message with the `chmod` command that fixes the mode, or undefined if the mode is safe
 */
export function checkFileMode(path: string, mode: number): string | undefined {
  if ((mode & 0o077) === 0) return undefined
  const octal = (mode & 0o777).toString(8).padStart(4, '0')
  return `users other than its owner have access to ${path} (mode ${octal}); run: chmod 600 ${path}`
}

/**
 * File timestamps have a coarse resolution. A file that was modified less than this long ago could
 * be modified again without getting a new timestamp.
 */
const RECENT_MS = 2000

/**
 * Returns a function that reports whether a file may have changed since the previous call. The
 * first call returns true. Each call runs `stat` on the path, which costs a tenth of reading the
 * file. This also detects renames, changed symlinks and directories that are created later.
 */
export function createChangeDetector(path: string): () => boolean {
  let last: string | undefined
  return () => {
    const before = last
    last = readFileStamp(path)
    return last === undefined || last !== before
  }
}

/**
 * Returns a string that changes whenever the file changes, built from the file's device, inode and
 * ctime. Returns undefined if `stat` fails, or if the file changed too recently for its timestamp
 * to be reliable. The caller must then read the file.
 */
function readFileStamp(path: string): string | undefined {
  try {
    const found = statSync(path, { throwIfNoEntry: false })
    if (found === undefined) return 'missing'
    const isRecent = Math.abs(Date.now() - found.ctimeMs) < RECENT_MS
    return isRecent ? undefined : `${found.dev} ${found.ino} ${found.ctimeMs}`
  } catch {
    return undefined
  }
}

const POLL_INTERVAL_MS = 1000
/** A file that is edited in place must stay unchanged for this long, because editors briefly truncate or remove it. */
const SETTLE_MS = 200
/** The time allowed for inotify to report a write that a read has already seen. */
const EVENT_DELAY_MS = 2

/**
 * Yields a file's text now and after each change: undefined if it is missing, and an Error if it is
 * unreadable. A file that is renamed into place is complete, so it is yielded at once. Any other
 * change must first settle.
 */
export async function* watchContents(
  path: string,
  clock: Clock,
  signal: AbortSignal,
): AsyncGenerator<string | undefined | Error> {
  const read = () => readOptionalFile(path).catch((error: Error) => error)
  const events = new FileEvents(path)
  try {
    let known = await read()
    yield known
    for (;;) {
      await events.next({ clock, signal, endsAtPoll: known instanceof Error })
      const content = await read()
      if (content?.toString() === known?.toString()) continue
      const mayBeComplete =
        events.isRenamedIntoPlace && typeof content === 'string' && content !== ''
      if (mayBeComplete) await clock.sleep(EVENT_DELAY_MS, { signal })
      if (!mayBeComplete || !events.isRenamedIntoPlace) {
        await clock.sleep(SETTLE_MS, { signal })
        if (content?.toString() !== (await read())?.toString()) continue
      }
      known = content
      yield known
    }
  } finally {
    events.close()
  }
}

/**
 * Detects changes of one file through inotify on its directory. It also polls the file, which covers
 * symbolic links, network file systems, and directories that are created or replaced later.
 */
class FileEvents implements Closeable {
  readonly #path: string
  readonly #hasChanged: () => boolean
  #watcher: FSWatcher | undefined
  /** The latest event before {@link next} returned, and the latest one since. */
  #handled: string | undefined
  #pending: string | undefined
  #wake: (() => void) | undefined

  constructor(path: string) {
    this.#path = path
    this.#hasChanged = createChangeDetector(path)
    this.#watch()
  }

  /** True if the file has not been written to since it received its name. */
  get isRenamedIntoPlace(): boolean {
    return this.#handled === 'rename' && this.#pending === undefined
  }

  /** Waits until the file may have changed. With `endsAtPoll`, it waits for one poll at most. */
  async next(wait: { clock: Clock; signal: AbortSignal; endsAtPoll: boolean }): Promise<void> {
    const { clock, signal, endsAtPoll } = wait
    await waitForCallback(signal, (wake) => {
      const schedule = () => clock.after(timeToNextPeriodMs(clock, POLL_INTERVAL_MS), poll)
      const poll = (): void => {
        if (this.#hasChanged() || endsAtPoll) {
          this.#watch() // The directory may be a new one.
          wake()
        } else cancel = schedule()
      }
      let cancel = schedule()
      this.#wake = wake
      if (this.#pending !== undefined) wake()
      return () => cancel()
    })
    this.#handled = this.#pending
    this.#pending = undefined
  }

  close(): void {
    this.#watcher?.close()
  }

  /** Starts the new watch before it ends the old one, so that no event is lost. */
  #watch(): void {
    const old = this.#watcher
    try {
      this.#watcher = watch(dirname(this.#path), { persistent: false }, (event, name) => {
        if (name !== basename(this.#path)) return
        this.#pending = event
        this.#wake?.()
      }).on('error', () => undefined)
    } catch {
      this.#watcher = undefined // Polling still detects every change.
    }
    old?.close()
  }
}

interface Folder {
  readonly watcher: FSWatcher
  /** The cached directory listing. Undefined once a file has been added or removed. */
  names: Promise<readonly string[]> | undefined
}

/**
 * Caches directory listings and invalidates them through inotify. The watch on a directory starts
 * when it is first listed.
 *
 * **Source:** inotify(7)
 */
export class DirectoryWatcher implements Closeable {
  readonly #onChange: () => void
  readonly #folders = new Map<string, Folder>()

  /**
   * @param onChange called when a watched directory changes. It is also called when a directory is
   * first watched, so that a change just before that moment is not missed.
   */
  constructor(onChange: () => void) {
    this.#onChange = onChange
  }

  /**
   * Returns the names in a directory, and rereads it only after a change. A missing directory
   * yields an empty list and is not watched.
   *
   * @throws Error with the system's code, e.g. ENOSPC when `fs.inotify.max_user_watches` is reached
   */
  async list(path: string): Promise<readonly string[]> {
    try {
      const known = this.#folders.get(path)
      const folder = known ?? this.#watch(path)
      folder.names ??= readdir(path)
      const names = await folder.names
      if (known === undefined) this.#onChange()
      return names
    } catch (error) {
      this.#drop(path)
      const { code } = error as NodeJS.ErrnoException
      if (code === 'ENOENT' || code === 'ENOTDIR') return []
      throw error
    }
  }

  /** Stops watching every directory that is not in `paths`. */
  keepOnly(paths: ReadonlySet<string>): void {
    for (const path of this.#folders.keys()) if (!paths.has(path)) this.#drop(path)
  }

  close(): void {
    this.keepOnly(new Set())
  }

  #watch(path: string): Folder {
    const onWatchLost = (): void => {
      // An inotify watch follows the inode. If a directory is renamed, the watches on its
      // subdirectories no longer match their paths, so they are removed too.
      for (const each of this.#folders.keys())
        if (`${each}/`.startsWith(`${path}/`)) this.#drop(each)
      this.#onChange()
    }
    const watcher = watch(path, { persistent: false }, (event, name) => {
      if (event === 'rename' && name === basename(path)) return onWatchLost() // The directory itself is gone.
      if (event === 'rename') folder.names = undefined
      this.#onChange()
    })
    const folder: Folder = { watcher: watcher.on('error', onWatchLost), names: undefined }
    this.#folders.set(path, folder)
    return folder
  }

  #drop(path: string): void {
    this.#folders.get(path)?.watcher.close()
    this.#folders.delete(path)
  }
}
