/** The entry point of the CLI and the daemon, started by the `navstar` launcher script. */
import './node-version.ts'
import { runCommand } from './commands.ts'

// A reader such as `head` may close the pipe. A command that changes the host must still finish.
for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined)

process.exitCode = await runCommand(process.argv.slice(2))
