import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { loadCommands } from '../src/cli/commands.ts'
import { COMPLETIONS } from '../src/cli/completion.ts'
import { manPage } from './man-page.ts'

/** Writes `navstar.8`, `navstar.bash`, `navstar.zsh` and `navstar.fish`, to which `packaging/install` links. */
export async function writeShellFiles(folder: string, version: string): Promise<void> {
  const commands = await loadCommands({ isPackaged: true })
  await mkdir(folder, { recursive: true })
  await writeFile(join(folder, 'navstar.8'), manPage(commands, version))
  for (const [shell, scriptOf] of Object.entries(COMPLETIONS)) {
    await writeFile(join(folder, `navstar.${shell}`), `${scriptOf(commands)}\n`)
  }
}
