/** Tests the packaged completion scripts and man page with the real shells and `man`. */

import { copyFile } from 'node:fs/promises'
import { beforeEach, expect, test } from 'vitest'
import { writeShellFiles } from '../../../packaging/shell-files.ts'
import { execCommand } from '../../../src/base/exec.ts'
import { loadCommands } from '../../../src/cli/commands.ts'
import { flattenEntry } from '../../../src/cli/parse.ts'
import { navstar } from '../../cli/run-navstar.ts'
import { testDirectory } from '../../context.ts'
import { requireFeature } from '../../feature.ts'
import { openTerminal } from './terminal.ts'

const TABS = [
  ['serv', 'services'],
  ['dns f', 'dns flush'],
  ['cluster tokens cr', 'cluster tokens create'],
  ['nodes drain 10.0.0.8 --wai', 'nodes drain 10.0.0.8 --wait'],
  ['completion z', 'completion zsh'],
  ['top --sort f', 'top --sort failures'],
  ['agent --dataplane=n', 'agent --dataplane=nftables'],
  ['status --config navstar.f', 'status --config navstar.fish'],
  ['config check navstar.z', 'config check navstar.zsh'],
]

let folder: string

beforeEach(async (ctx) => {
  await requireFeature(ctx, 'shells')
  folder = testDirectory()
  await writeShellFiles(folder, '1.0')
})

test.each([
  ['bash --norc +o history', 'source navstar.bash'],
  ['zsh -f', 'autoload compinit; compinit -D -u; source navstar.zsh'],
  ['zsh -f', 'fpath+=$PWD; autoload compinit; compinit -D -u'],
  ['fish --no-config --private', 'source navstar.fish'],
])('%s completes after %s', async (shell, setup) => {
  await copyFile(`${folder}/navstar.zsh`, `${folder}/_navstar`)
  const { tmux, shows } = await openTerminal(`cd ${folder}; HOME=${folder} exec ${shell}`)
  await tmux('resize-window', '-x', '200')
  await tmux('send-keys', `${setup}; echo re''ady`, 'Enter')
  await shows('ready')
  for (const [typed, completed] of TABS) {
    await tmux('send-keys', 'C-u', `navstar ${typed}`, 'Tab', 'next')
    await shows(`navstar ${completed} next`)
  }
})

test('a checkout completes its own commands', async () => {
  const { stdout } = await navstar('completion', 'bash')
  expect(stdout).toContain("'host reset '")
  expect(stdout).not.toContain('rollback')
})

test('man shows exactly the commands of a package and all their flags, without a warning', async () => {
  const man = `LC_ALL=C.UTF-8 MANWIDTH=80 man --warnings=w --local-file ${folder}/navstar.8 2>&1`
  const page = await execCommand('sh', ['-c', man])
  expect(page).not.toContain('troff:')
  const commands = (await loadCommands({ isPackaged: true })).flatMap(flattenEntry)
  const documented = [...page.matchAll(/^ {3}navstar((?: [a-z-]+)+)/gm)].map(([, name]) =>
    name?.trim(),
  )
  // The heading of `completion` continues with the names of the shells.
  const names = commands.map(({ name }) => (name === 'completion' ? 'completion bash' : name))
  expect(documented).toEqual(names)
  expect(documented).toContain('host rollback') // Only a package has this command.
  expect(page).not.toMatch(/--write|--force/)
  for (const entry of commands) {
    for (const flag of 'commands' in entry ? [] : entry.flags)
      expect(page).toContain(`--${flag.name}`)
  }
})
