/**
 * `navstar ui` prints the URL of the web UI. If the API token is available to this user, it is
 * added as the URL fragment, which browsers do not send to the server.
 */
import { findApiSocket, locateApi } from '../../api/client.ts'
import { ignoreError } from '../../base/errors.ts'
import {
  CLIENT_FLAGS,
  type CliCommand,
  loadApiAddress,
  loadApiToken,
  type ParsedArgs,
  printView,
} from '../command.ts'

export const uiCommand: CliCommand = {
  name: 'ui',
  summary: 'Print the address of the UI',
  description: [
    'For root the address includes the token, which allows changes such as a drain: do not share it.',
    'From another machine, first run: ssh -L 62080:127.0.0.1:62080 HOST',
  ].join('\n'),
  flags: CLIENT_FLAGS,
  run,
}

async function run(args: ParsedArgs): Promise<number> {
  const address = await locateApi(await loadApiAddress(args))
  const token =
    (await findApiSocket(address))?.token ??
    (await loadApiToken(args).catch(ignoreError('CONFIG_INVALID')))
  const fragment = token === undefined ? '' : `#token=${encodeURIComponent(token)}`
  printView(args, { url: `http://${address}/${fragment}` }, ({ url }) => url)
  if (token === undefined) console.error('This address is read-only. For changes: sudo navstar ui')
  return 0
}
