/** `navstar host prune` ends the wait that follows a loss of state files. */
import { CLIENT_FLAGS, type CliCommand, callDaemonApi, printView } from '../command.ts'

export const pruneCommand: CliCommand = {
  name: 'host prune',
  summary: 'Delete the backends, names and tunnels that are kept because state files were lost',
  description: [
    'After such a loss, the daemon deletes nothing until its task sources and a peer have answered. Run',
    'this only if navstar status reports that wait, and the tasks or hosts are gone for good.',
  ].join('\n'),
  flags: CLIENT_FLAGS,
  run: async (args) => {
    const view = await callDaemonApi<{ pruned: readonly string[] }>(args, 'prune', { body: {} })
    printView(args, view, ({ pruned }) =>
      pruned.length > 0
        ? `no longer waiting for ${pruned.join(', ')}`
        : 'this host waits for no lost state',
    )
    return 0
  },
}
