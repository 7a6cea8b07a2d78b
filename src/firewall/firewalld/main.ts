/**
 * The program of `navstar-firewalld@.service`. It reads the rules of navstar's policies as JSON, passes
 * them to firewalld, and prints `ok` or the cause of a failure. The daemon's sandbox hides D-Bus,
 * through which root can make systemd run any command.
 */
import { json } from 'node:stream/consumers'
import * as v from 'valibot'
import { errorMessageOf } from '../../base/errors.ts'
import { POLICY_RULES_SCHEMA, writePolicies } from './policies.ts'

process.stdout.on('error', () => undefined) // The daemon may stop before the answer.
const rules = v.parse(POLICY_RULES_SCHEMA, await json(process.stdin))
process.stdout.write(await writePolicies(rules).then(() => 'ok', errorMessageOf))
