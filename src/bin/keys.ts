import { NavstarError } from '../base/error.ts'
import { changeKeys, type KeyChange, type KeyIds, readKeyIds } from '../gossip/gossip.ts'
import { type Command, type Given, JSON_FLAG, print } from './command.ts'

/** `navstar keys`: the keys of a cluster. */
export const keysCommand: Command = {
  name: 'keys',
  summary: 'Create or edit a cluster’s key file',
  description: [
    'The file is the same on every node. By default, lists the keys by id. To rotate keys without',
    'packet loss, add a key, use it, then remove the old one, and copy the file to every node after',
    'each step. Running daemons reload the file within seconds.',
  ].join('\n'),
  flags: [
    { name: 'file', placeholder: 'FILE', help: 'The key file (--gossip-key-file of the agent)' },
    { name: 'add', help: 'Add a new key; makes the file when there is none' },
    { name: 'use', placeholder: 'ID', help: 'Seal with this key from now on' },
    { name: 'remove', placeholder: 'ID', help: 'Remove a key' },
    JSON_FLAG,
  ],
  run,
}

async function run(given: Given): Promise<number> {
  const { file, use, remove } = given.values
  const changes: KeyChange[] = [
    ...(given.switches.has('add') ? [{ kind: 'add' } as const] : []),
    ...(use === undefined ? [] : [{ kind: 'use', id: use } as const]),
    ...(remove === undefined ? [] : [{ kind: 'remove', id: remove } as const]),
  ]
  const [change] = changes
  if (file === undefined || changes.length > 1) {
    const cause = file === undefined ? '--file is missing' : 'one change at a time'
    const hint = 'See navstar keys --help.'
    throw new NavstarError('CONFIG_INVALID', { attempt: 'navstar keys', cause, hint })
  }
  const ids = change === undefined ? await readKeyIds(file) : await changeKeys(file, change)
  print(given, ids, idsText)
  return 0
}

function idsText({ used, all }: KeyIds): string {
  return all.map((id) => (id === used ? `${id}  in use` : id)).join('\n')
}
