import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { loadAllCommands } from '../src/cli/commands.ts'
import { SHELL_COMPLETION_GENERATORS } from '../src/cli/completion.ts'
import { manPage } from './man-page.ts'

/** Writes `navstar.8`, `navstar.bash`, `navstar.zsh` and `navstar.fish`, to which `packaging/install` links. */
export async function writeShellFiles(folder: string, version: string): Promise<void> {
  const commands = await loadAllCommands({ isPackaged: true })
  await mkdir(folder, { recursive: true })
  await writeFile(join(folder, 'navstar.8'), manPage(commands, version))
  for (const [shell, scriptOf] of Object.entries(SHELL_COMPLETION_GENERATORS)) {
    await writeFile(join(folder, `navstar.${shell}`), `${scriptOf(commands)}\n`)
  }
}
