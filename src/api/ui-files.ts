/**
 * Serves the static files of the web UI. Each file is read and compressed on its first request, and
 * stays cached in memory until it changes on disk.
 */
import { hash } from 'node:crypto'
import { readFile, stat } from 'node:fs/promises'
import type { IncomingHttpHeaders } from 'node:http'
import { extname, join } from 'node:path'
import { promisify } from 'node:util'
import { ignoreError, NavstarError } from '../base/errors.ts'
import { type ApiRoutes, RawResponse } from './route.ts'

const CONTENT_TYPES: Readonly<Record<string, string>> = {
  '.css': 'text/css; charset=utf-8',
  '.html': 'text/html; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.png': 'image/png',
  '.svg': 'image/svg+xml',
}

const NOT_BUILT =
  'The UI is not built. Run `npm run build` in the checkout, then reload this page.\n'

interface UiFile {
  readonly changedMs: number
  readonly etag: string
  readonly plain: Buffer
  readonly gzipped: Buffer
}

/** Serves `/` and `/assets/*`. Asset names contain a content hash, so browsers may cache them. */
export function createUiRoutes(directory: string): ApiRoutes {
  const files = new Map<string, UiFile>()
  const serve = async (name: string, headers: IncomingHttpHeaders = {}) => {
    const path = join(directory, name)
    const status = await stat(path).catch(ignoreError('ENOENT', 'ENOTDIR', 'ENAMETOOLONG'))
    if (!status?.isFile()) return undefined
    const known = files.get(name)
    const file = known?.changedMs === status.ctimeMs ? known : await load(path, status.ctimeMs)
    files.set(name, file)
    return buildResponse(name, file, headers)
  }
  return {
    '/': async (_query, _body, headers) =>
      (await serve('index.html', headers)) ??
      new RawResponse(NOT_BUILT, { 'content-type': 'text/plain' }, 503),
    '/assets/{name}': async (query, _body, headers) => {
      const name = `assets/${query.get('name')}`
      const reply = /^assets\/[\w.-]+$/.test(name) && (await serve(name, headers))
      if (reply) return reply
      throw new NavstarError('ADMIN_NOT_FOUND', { attempt: `find /${name}` })
    },
  }
}

async function load(path: string, changedMs: number): Promise<UiFile> {
  const { gzip } = await import('node:zlib')
  const plain = await readFile(path)
  const etag = `W/"${hash('sha256', plain, 'base64url')}"`
  return { changedMs, etag, plain, gzipped: await promisify(gzip)(plain) }
}

function buildResponse(
  name: string,
  file: UiFile,
  requestHeaders: IncomingHttpHeaders,
): RawResponse {
  const isGzipped = /\bgzip\b(?!;\s*q=0(?!\.\d*[1-9]))/.test(
    requestHeaders['accept-encoding'] ?? '',
  )
  const headers = {
    'content-type': CONTENT_TYPES[extname(name)] ?? 'application/octet-stream',
    'cache-control': name === 'index.html' ? 'no-cache' : 'max-age=31536000, immutable',
    etag: file.etag,
    vary: 'accept-encoding',
    ...(isGzipped && { 'content-encoding': 'gzip' }),
  }
  const status = requestHeaders['if-none-match'] === file.etag ? 304 : 200
  return new RawResponse(isGzipped ? file.gzipped : file.plain, headers, status)
}
