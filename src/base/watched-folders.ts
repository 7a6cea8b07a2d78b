/** The names in some folders, kept current by the kernel's notifications. **Source:** inotify(7) */
import { type FSWatcher, watch } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { basename } from 'node:path'
import type { Closeable } from './scope.ts'

interface Folder {
  readonly watcher: FSWatcher
  /** Undefined: a name came or went since they were read. */
  names: Promise<readonly string[]> | undefined
}

/** Folders are watched from their first listing on. */
export class WatchedFolders implements Closeable {
  readonly #onChange: () => void
  readonly #folders = new Map<string, Folder>()

  /** @param onChange is called when something is written in a folder, and when a watch begins: it may be late */
  constructor(onChange: () => void) {
    this.#onChange = onChange
  }

  /**
   * The names in a folder; it is read only after they changed. One that is missing has none, and is not watched.
   *
   * @throws Error with the system's code, e.g. ENOSPC: `fs.inotify.max_user_watches` is reached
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

  /** Ends the watches of all others. */
  keepOnly(paths: ReadonlySet<string>): void {
    for (const path of this.#folders.keys()) if (!paths.has(path)) this.#drop(path)
  }

  close(): void {
    this.keepOnly(new Set())
  }

  #watch(path: string): Folder {
    const lose = (): void => {
      // The watches below a folder that was moved would go with it.
      for (const each of this.#folders.keys())
        if (`${each}/`.startsWith(`${path}/`)) this.#drop(each)
      this.#onChange()
    }
    const watcher = watch(path, { persistent: false }, (event, name) => {
      if (event === 'rename' && name === basename(path)) return lose() // the folder itself went
      if (event === 'rename') folder.names = undefined
      this.#onChange()
    })
    const folder: Folder = { watcher: watcher.on('error', lose), names: undefined }
    this.#folders.set(path, folder)
    return folder
  }

  #drop(path: string): void {
    this.#folders.get(path)?.watcher.close()
    this.#folders.delete(path)
  }
}
