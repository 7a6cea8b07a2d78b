/** Checks that a system test follows every block of commands in the guides, and tests their reader. */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { findMissingLine, readBlocks, toSteps } from './manual.ts'

const ROOT = join(import.meta.dirname, '../..')

/** The sections with commands that no test runs from the page, and why. */
const EXCEPTIONS = {
  'guides/cni.md#podman': 'The installed hosts have no Podman.',
  'guides/docker.md#podman': 'The installed hosts have no Podman.',
  'guides/install.md#download-and-verify': 'It needs a signed release.',
  'guides/publish.md#add-https-with-traefik': 'The last options need Let’s Encrypt.',
  'guides/store.md#protecting-the-store': 'The commands are for ZooKeeper’s shell.',
}

const FILE_LANGUAGES = ['yaml', 'json', 'hcl']

test('a system test follows every block of commands in the guides', () => {
  const links = globSync('test/system/**/*.test.ts', { cwd: ROOT }).flatMap(
    (path) =>
      readFileSync(join(ROOT, path), 'utf8').match(/(?<=')(?:tutorial|guides\/[\w-]+)\.md[^']*/g) ??
      [],
  )
  const isFollowed = (section: string) =>
    links.includes(section) || links.includes(section.replace(/#.*/, ''))
  const notRun = globSync(['tutorial.md', 'guides/*.md'], { cwd: join(ROOT, 'docs') })
    .flatMap((page) => readBlocks(page))
    .filter(({ language }) => !FILE_LANGUAGES.includes(language))
    .filter((block) => toSteps(block).length === 0 || !isFollowed(block.section))
  expect(new Set(notRun.map(({ section }) => section))).toEqual(new Set(Object.keys(EXCEPTIONS)))
})

test('reads files, commands of several lines and their output', () => {
  const markdown = [
    '# Title\n\nAdd this to `/a` on host1 and host3:\n\n```yaml\n# b\n```',
    '```\nplain\n```',
    '## Next step\n\n```console\nagent2# c \\\n  d\ne\nlaptop$ cat <<END\nf\nEND\n```',
  ].join('\n\n')
  const blocks = readBlocks('a.md', markdown)
  expect(blocks.map(({ section }) => section)).toEqual([
    'a.md#title',
    'a.md#title',
    'a.md#next-step',
  ])
  expect(blocks.flatMap(toSteps)).toEqual([
    { host: 1, command: 'cat >>/a', input: '# b\n', expected: '' },
    { host: 3, command: 'cat >>/a', input: '# b\n', expected: '' },
    { host: 2, command: 'c \\\n  d', expected: 'e\n' },
    { host: 0, command: 'cat <<END\nf\nEND', expected: '' },
  ])
})

test.for([
  ['a 1.…\n…\nc', undefined],
  ['c\nb', 'b'],
  ['c\nc', 'c'],
  ['a 1', 'a 1'],
  ['a 1.5.', 'a 1.5.'],
] as const)('compares whole lines in their order: %j', ([expected, missing]) => {
  expect(findMissingLine(expected, ' a   1.55\nb\nc')).toBe(missing)
})
