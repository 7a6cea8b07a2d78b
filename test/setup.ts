/** Runs before each test file. */

import { tmpdir } from 'node:os'
import { isMainThread } from 'node:worker_threads'
import fc from 'fast-check'
import { seed } from '../dev/seed.ts'

fc.configureGlobal({ seed })

// Tests assert on the modes of the files that they create. A worker thread cannot set the mask.
if (isMainThread) process.umask(0o022)

// Tests create Unix sockets below this directory, and a socket's path has at most 107 bytes.
if (Buffer.byteLength(tmpdir()) > 40) process.env['TMPDIR'] = '/tmp'

// A top-level bash whose input is a socket, as Node's pipes are, assumes ssh and runs ~/.bashrc.
process.env['SHLVL'] = '2'

// These would configure the daemons and clients that tests start.
for (const name of Object.keys(process.env)) {
  if (/^(NAVSTAR|DOCKER|MESOS|CNI)_|^(https?|all)_proxy$/i.test(name)) delete process.env[name]
}
