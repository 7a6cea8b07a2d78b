/**
 * A key-value store in an SQLite file that all daemons on one machine share. SQLite calls are
 * synchronous, so a daemon never waits for a lock inside SQLite; it retries from the event loop.
 *
 * After a change, the writer touches the file. The other daemons are woken by inotify and check
 * `PRAGMA data_version`. They also poll, in case a writer died before touching the file.
 */
import {
  existsSync,
  type FSWatcher,
  mkdirSync,
  renameSync,
  statSync,
  utimesSync,
  watch,
} from 'node:fs'
import { constants, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { type Clock, timeToNextPeriodMs } from '../../base/clock.ts'
import { ignoreError, NavstarError } from '../../base/errors.ts'
import type { KeyValueStore, VersionedValue } from './store.ts'
import { getParentPath, StoreListeners } from './store.ts'

/** The SQL schema. A future incompatible schema must use different table names. */
const SCHEMA = `
  PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
  CREATE TABLE IF NOT EXISTS claims (
    path TEXT PRIMARY KEY, parent TEXT NOT NULL, value TEXT NOT NULL, version INTEGER NOT NULL
  ) STRICT, WITHOUT ROWID;
  CREATE INDEX IF NOT EXISTS claims_by_parent ON claims (parent);`
const READ = 'SELECT value, version FROM claims WHERE path = ?'
const LIST = 'SELECT path, value, version FROM claims WHERE parent = ?'
const CREATE = `INSERT INTO claims (path, parent, value, version) VALUES (?, ?, ?, 0)
  ON CONFLICT DO NOTHING`
const IMPORT = 'INSERT OR REPLACE INTO claims (path, parent, value, version) VALUES (?, ?, ?, ?)'
const REPLACE = 'UPDATE claims SET value = ?, version = ? WHERE path = ? AND version = ?'
const REMOVE = 'DELETE FROM claims WHERE path = ? AND version = ?'
/**
 * Deletes all descendants of a path. They sort between `<path>/` and `<path>0`, because `0` follows
 * `/` in ASCII.
 */
const REMOVE_BELOW = 'DELETE FROM claims WHERE path > ? AND path < ?'

/**
 * The SQLite result codes that mean the database is locked. They are compared with the low byte of
 * an extended result code. **Source:** SQLite "Result and Error Codes"
 */
const LOCKED: readonly unknown[] = [5, 6] // SQLITE_BUSY, SQLITE_LOCKED
const FORBIDDEN: readonly unknown[] = [3, 8, 23] // SQLITE_PERM, SQLITE_READONLY, SQLITE_AUTH

/** How long a request is retried while another process has the file locked. */
const LOCKED_MS = 5_000
const RETRY_MS = 10
/**
 * How often the database is polled for changes by other processes when inotify is available.
 * Polling then only covers missed notifications.
 */
const AUDIT_MS = 5_000
/**
 * How often the database is polled for changes when inotify is unavailable, e.g. because the limit
 * on inotify watches has been reached.
 */
const POLL_MS = 250

/**
 * The SQLite result codes that indicate a damaged database file: SQLITE_CORRUPT and SQLITE_NOTADB.
 */
const DAMAGED: readonly unknown[] = [11, 26]

/**
 * A damaged SQLite file is renamed to `*.damaged` only if its name matches this pattern. This
 * protects an unrelated file if the operator has mistyped the database path.
 */
const DATABASE_NAME = /\.(db|sqlite3?)$/

function resultCodeOf(error: unknown): number {
  return Number((error as { readonly errcode?: unknown } | undefined)?.errcode) & 0xff
}

/**
 * Returns true if an error shows that the content of an SQLite file is damaged, as opposed to the
 * file being locked or unwritable. A `SyntaxError` stands for a row that cannot be parsed.
 */
export function isDatabaseDamaged(error: unknown): boolean {
  return error instanceof SyntaxError || DAMAGED.includes(resultCodeOf(error))
}

/** Renames a damaged SQLite file and its journal to `….damaged`, so that a new one is created. */
export function moveAside(path: string): void {
  for (const file of [`${path}-wal`, `${path}-shm`, path])
    if (existsSync(file)) renameSync(file, `${file}.damaged`)
}

interface OpenFile {
  readonly database: DatabaseSync
  readonly inode: bigint
  readonly notifier: FSWatcher | undefined
}

/**
 * A key-value store in an SQLite file. The file is opened on first use, and reopened if it has been
 * replaced.
 */
export class SqliteStore implements KeyValueStore {
  readonly #path: string
  readonly #clock: Clock
  readonly #watches = new StoreListeners()
  readonly #closed = new AbortController()
  #open: OpenFile | undefined
  /** The inode of the file that was last opened, even if opening it failed. */
  #lastInode: bigint | undefined
  #dataVersion: unknown
  #cancelAudit: (() => void) | undefined

  /**
   * `path` is e.g. `/var/lib/navstar/claims.db`. The file and its directory are created if missing.
   */
  constructor({ path, clock }: { readonly path: string; readonly clock: Clock }) {
    this.#path = path
    this.#clock = clock
  }

  async read(path: string): Promise<VersionedValue | undefined> {
    const row = await this.#run(`read ${path}`, (file) => file.prepare(READ).get(path))
    return row && toVersionedValue(row)
  }

  async readAll(path: string): Promise<ReadonlyMap<string, VersionedValue>> {
    const rows = await this.#run(`list ${path}`, (file) => file.prepare(LIST).all(path))
    const start = path === '' ? 0 : path.length + 1
    return new Map(rows.map((row) => [String(row['path']).slice(start), toVersionedValue(row)]))
  }

  async create(path: string, value: string): Promise<VersionedValue | undefined> {
    const isApplied = await this.#change('create', path, (file) => {
      const insert = file.prepare(CREATE)
      for (let parent = getParentPath(path); parent !== ''; parent = getParentPath(parent))
        insert.run(parent, getParentPath(parent), '')
      return insert.run(path, getParentPath(path), value).changes
    })
    return isApplied ? { value, version: 0 } : undefined
  }

  async replace(path: string, value: string, version: number): Promise<VersionedValue | undefined> {
    const next = { value, version: version + 1 }
    const isApplied = await this.#change('replace', path, (file) => {
      return file.prepare(REPLACE).run(value, next.version, path, version).changes
    })
    return isApplied ? next : undefined
  }

  remove(path: string, version: number): Promise<boolean> {
    return this.#change('remove', path, (file) => {
      const { changes } = file.prepare(REMOVE).run(path, version)
      if (Number(changes) > 0) file.prepare(REMOVE_BELOW).run(`${path}/`, `${path}0`)
      return changes
    })
  }

  /** Writes values by path with their versions, in one transaction. Parents must be included. */
  async importAll(content: ReadonlyMap<string, VersionedValue>): Promise<void> {
    await this.#change('import', 'all values', (file) => {
      const insert = file.prepare(IMPORT)
      for (const [path, { value, version }] of content)
        insert.run(path, getParentPath(path), value, version)
      return content.size
    })
  }

  watch(path: string, listener: () => void): () => void {
    const end = this.#watches.add(path, listener)
    if (this.#cancelAudit === undefined) this.#audit()
    return end
  }

  close(): void {
    const attempt = `use ${this.#path}`
    this.#closed.abort(new NavstarError('STORE_UNREACHABLE', { attempt, cause: 'it is closed' }))
    this.#watches.clear()
    this.#cancelAudit?.()
    this.#closeFile()
  }

  /**
   * Runs `work`, retrying while the file is locked.
   *
   * @param attempt describes the operation in errors, e.g. `read blocks/1`
   */
  async #run<T>(attempt: string, work: (database: DatabaseSync) => T): Promise<T> {
    const deadlineMs = this.#clock.nowMs() + LOCKED_MS
    for (;;) {
      this.#closed.signal.throwIfAborted()
      try {
        return work(this.#database())
      } catch (cause) {
        if (!this.#recoverFrom(cause) || this.#clock.nowMs() > deadlineMs) {
          const kind = FORBIDDEN.includes(resultCodeOf(cause))
            ? 'STORE_FORBIDDEN'
            : 'STORE_UNREACHABLE'
          throw new NavstarError(kind, { attempt: `${attempt} in ${this.#path}`, cause })
        }
      }
      await this.#clock.sleep(RETRY_MS, { signal: this.#closed.signal })
    }
  }

  /** Repairs the cause of an error if possible. Returns true if the request should be repeated. */
  #recoverFrom(error: unknown): boolean {
    if (isDatabaseDamaged(error) && DATABASE_NAME.test(this.#path)) this.#discardFile()
    // Restoring an empty backup drops the table. Opening the file again creates it.
    const isEmptied = error instanceof Error && error.message.startsWith('no such table')
    if (isEmptied) this.#closeFile()
    return isEmptied || LOCKED.includes(resultCodeOf(error))
  }

  /**
   * Runs `work` in an SQLite transaction, then notifies the other daemons that share the database
   * file. Returns true if a row changed.
   */
  async #change(
    verb: string,
    path: string,
    work: (database: DatabaseSync) => number | bigint,
  ): Promise<boolean> {
    const changes = await this.#run(`${verb} ${path}`, (database) => {
      database.exec('BEGIN IMMEDIATE')
      try {
        const changed = work(database)
        database.exec('COMMIT')
        return changed
      } finally {
        if (database.isTransaction) database.exec('ROLLBACK')
      }
    })
    const nowSeconds = this.#clock.wallMs() / 1000
    try {
      utimesSync(this.#path, nowSeconds, nowSeconds)
    } catch {
      // Ignore a failure to notify the other processes, because they also poll for changes.
    }
    // Notify this process's watchers directly, because SQLite's `PRAGMA data_version` reveals only
    // changes made by other connections.
    if (Number(changes) > 0) this.#watches.notify(getParentPath(path))
    return Number(changes) > 0
  }

  /**
   * Returns the SQLite connection. If the database file has been replaced (its inode changed), the
   * new file is opened, so that all daemons use the same one.
   */
  #database(): DatabaseSync {
    const path = this.#path
    const inode = statSync(path, { bigint: true, throwIfNoEntry: false })?.ino
    if (this.#open !== undefined && this.#open.inode === inode) return this.#open.database
    this.#closeFile()
    this.#lastInode = inode
    mkdirSync(dirname(path), { recursive: true })
    const database = new DatabaseSync(path, { timeout: 0 })
    try {
      database.exec(SCHEMA)
      const { ino } = statSync(path, { bigint: true })
      this.#lastInode = ino
      this.#open = { database, inode: ino, notifier: this.#notifier() }
      // The database file may have been replaced, so check for changed values after opening it.
      this.#clock.after(0, () => this.#checkForChanges())
      return database
    } catch (error) {
      database.close()
      throw error
    }
  }

  #notifier(): FSWatcher | undefined {
    try {
      const notifier = watch(this.#path, { persistent: false }, () => this.#checkForChanges())
      return notifier.on('error', () => undefined) // If inotify fails, polling still detects changes.
    } catch {
      return undefined
    }
  }

  #audit(): void {
    this.#checkForChanges()
    const periodMs = this.#open?.notifier === undefined ? POLL_MS : AUDIT_MS
    this.#cancelAudit = this.#clock.after(timeToNextPeriodMs(this.#clock, periodMs), () =>
      this.#audit(),
    )
  }

  #checkForChanges(): void {
    if (this.#closed.signal.aborted || this.#watches.paths.length === 0) return
    try {
      const row = this.#database().prepare('PRAGMA data_version').get()
      const version = row?.['data_version']
      const hasChanged = this.#dataVersion !== version
      this.#dataVersion = version
      if (hasChanged) this.#watches.notifyAll()
    } catch {
      // Ignore the error: the next read of the database reports it, and the next poll tries again.
    }
  }

  /**
   * Renames a damaged SQLite file so that a new one is created, unless another daemon has already
   * done so. Each node later restores its own data in the new database.
   */
  #discardFile(): void {
    try {
      this.#closeFile()
      if (statSync(this.#path, { bigint: true }).ino === this.#lastInode) moveAside(this.#path)
    } catch {
      // Ignore a failure to rename the damaged database file. The current database request still
      // fails with its own error, and the next request retries the rename.
    }
  }

  #closeFile(): void {
    this.#open?.notifier?.close()
    this.#open?.database.close()
    this.#open = undefined
    this.#dataVersion = undefined
  }
}

function toVersionedValue(row: Readonly<Record<string, unknown>>): VersionedValue {
  return { value: String(row['value']), version: Number(row['version']) }
}

/** Returns a description if every local user can change or replace the store's file. */
export async function findFileExposure(path: string): Promise<string | undefined> {
  // The directory counts even with the sticky bit, because SQLite creates its journal there.
  for (const each of [path, dirname(path)]) {
    const mode = (await stat(each).catch(ignoreError('ENOENT', 'EACCES', 'ENOTDIR')))?.mode ?? 0
    if ((mode & constants.S_IWOTH) !== 0) return `anyone on this host can write to ${each}`
  }
  return undefined
}
