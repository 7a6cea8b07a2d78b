/**
 * The link check. The Markdown files refer only to things that exist: repository paths in
 * backticks, and the files and headings that relative links point to. The index leads to every
 * manual, and every manual that a source file names exists.
 */
import { existsSync, globSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { expect, test } from 'vitest'
import { toAnchor } from './manual.ts'

const ROOT = join(import.meta.dirname, '../..')
const FOLDERS = '(?:src|native|test|testbed|dev|docs|packaging|bench|ui)'
const PATH = new RegExp(`(?<=^|\\s)${FOLDERS}/[^\\s#]*`, 'g')
const PAGES = globSync(['*.md', 'docs/**/*.md'], { cwd: ROOT })
const SOURCES = globSync(
  [
    '{src,ui,test,testbed,dev,bench}/**/*.{ts,tsx,html,sh}',
    'native/*/src/**/*',
    '{packaging,monitoring}/**/*',
    'navstar',
  ],
  { cwd: ROOT, withFileTypes: true },
)
  .filter((entry) => entry.isFile())
  .map((entry) => join(entry.parentPath, entry.name))

/** Returns the paths in inline code, including those that are arguments of a command. */
function findPaths(markdown: string): readonly string[] {
  const spans = removeCodeBlocks(markdown).match(/`[^`]+`/g) ?? []
  return spans.flatMap((span) => span.slice(1, -1).match(PATH) ?? [])
}

function findRelativeLinks(markdown: string): readonly string[] {
  const targets = removeCodeBlocks(markdown).match(/(?<=\]\()[^)\s]+(?=\))/g) ?? []
  return targets.filter((target) => !/^[a-z]+:/.test(target))
}

function removeCodeBlocks(markdown: string): string {
  return markdown.replaceAll(/^```.*?^```/gms, '')
}

/** A placeholder in capitals, as in `test/system/SUITE`, matches any name. */
function pathExists(path: string): boolean {
  return globSync(path.replaceAll(/\b[A-Z]{2,}\b/g, '*'), { cwd: ROOT }).length > 0
}

function linkResolves(page: string, link: string): boolean {
  const [file, anchor] = link.split('#')
  const target = file ? join(ROOT, dirname(page), file) : join(ROOT, page)
  if (!existsSync(target)) return false
  return anchor === undefined || findAnchors(readFileSync(target, 'utf8')).includes(anchor)
}

function findAnchors(markdown: string): readonly string[] {
  const headings = removeCodeBlocks(markdown).match(/(?<=^#+ ).*/gm) ?? []
  return headings.map(toAnchor)
}

/** Returns the files that links lead to from `start`. A link to a folder leads to its pages. */
function findReachable(start: string): ReadonlySet<string> {
  const reached = new Set([start])
  for (const page of reached) {
    if (!page.startsWith('docs/') || !page.endsWith('.md')) continue
    for (const link of findRelativeLinks(readFileSync(join(ROOT, page), 'utf8'))) {
      const target = normalize(join(dirname(page), link.replace(/#.*/, '')))
      const pattern = link.endsWith('/') ? `${target}*.md` : target
      for (const file of globSync(pattern, { cwd: ROOT })) reached.add(file)
    }
  }
  return reached
}

/** Returns the manuals that a source file names. A line that cites another project is skipped. */
function findManuals(source: string): readonly string[] {
  const own = source.replaceAll(/\*\*Source:\*\* (?:Apache Mesos|moby) .*/g, '')
  return own.match(/\bdocs\/[\w/-]+\.(?:md|json|png)(?:#[\w-]+)?/g) ?? []
}

test('the index leads to every manual', () => {
  const reached = findReachable('docs/README.md')
  expect(PAGES.filter((page) => page.startsWith('docs/') && !reached.has(page))).toEqual([])
})

test('every manual that a hint, an alert, a unit or a comment names exists', () => {
  const named = SOURCES.flatMap((file) =>
    findManuals(readFileSync(file, 'utf8')).map((link) => ({ file, link })),
  )
  expect(named.map(({ link }) => link)).toContain('docs/reference/runbook.md#navstarunhealthy')
  expect(named.filter(({ link }) => !linkResolves('README.md', link))).toEqual([])
})

test.for(PAGES)('every repository path in %s exists', (page) => {
  const paths = findPaths(readFileSync(join(ROOT, page), 'utf8'))
  expect(paths.filter((path) => !pathExists(path))).toEqual([])
})

test.for(PAGES)('every relative link in %s resolves', (page) => {
  const links = findRelativeLinks(readFileSync(join(ROOT, page), 'utf8'))
  expect(links.filter((link) => !linkResolves(page, link))).toEqual([])
})

test('detects a missing path, file and heading', () => {
  expect(PAGES).toEqual(
    expect.arrayContaining(['README.md', 'docs/design/adr/0002-dependencies.md']),
  )
  const paths = findPaths('`src/base`, `test/COMPONENT`, `/dev/null` and `node dev/missing.ts`')
  expect(paths.map(pathExists)).toEqual([true, true, false])
  const links = findRelativeLinks('[a](#install) [b](#missing) [c](missing.md) [d](https://a.b)')
  expect(links.map((link) => linkResolves('README.md', link))).toEqual([true, false, false])
})
