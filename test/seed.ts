/** Runs before each test file. */
import fc from 'fast-check'
import { seed } from '../dev/seed.ts'

fc.configureGlobal({ seed })

// A top-level bash whose input is a socket, as Node's pipes are, assumes ssh and runs ~/.bashrc.
process.env['SHLVL'] = '2'
