/** Measures what navstar holds on an installed host, to find leaks. */
import { readdir } from 'node:fs/promises'
import { execCommand } from '../../src/base/exec.ts'
import type { Machine } from './machine.ts'

/** Amounts by name, such as `routes`. The names of amounts of memory end in `KiB`. */
export type Resources = Readonly<Record<string, number>>

const COUNT_ON_HOST = `
  for unit in navstar navstar-dns; do
    process=/proc/$(systemctl show --value --property=MainPID $unit)
    echo "$unit, anonymous KiB=$(awk '/^RssAnon/ { print $2 }' $process/status)"
    echo "$unit, descriptors=$(ls $process/fd | wc -l)"
  done
  echo "links=$(ip -oneline link | wc -l)"
  echo "routes=$(ip -oneline route show table all | wc -l)"
  echo "routing rules=$(ip rule | wc -l)"
  echo "static neighbours=$(ip neighbour show nud permanent | wc -l)"
  echo "words of nftables=$(nft --stateless list ruleset 2>/dev/null | grep -v expires | wc -w)"`

/** Reads the memory and descriptors of both servers, and counts the kernel's objects. */
export async function measureResources(host: Machine): Promise<Resources> {
  const lines = (await host.sh(COUNT_ON_HOST)).split('\n').map((line) => line.split('='))
  const folder = `/proc/${host.systemd.pid}/root/sys/fs/bpf/navstar`
  const pins = await readdir(folder, { recursive: true, withFileTypes: true })
  let entries = 0
  for (const pin of pins.filter((each) => each.isFile()))
    entries += await countEntries(`${pin.parentPath}/${pin.name}`)
  return {
    ...Object.fromEntries(lines.map(([name, amount]) => [name, Number(amount)])),
    'BPF pins': pins.length,
    'BPF map entries': entries,
  }
}

/** Returns 0 for a link, and for the maps whose size is fixed or whose entries the kernel evicts. */
async function countEntries(pin: string): Promise<number> {
  const read = (verb: string) => execCommand('bpftool', ['--json', 'map', verb, 'pinned', pin])
  const { type } = JSON.parse(await read('show').catch(() => '{}'))
  return ['hash', 'lpm_trie'].includes(type) ? JSON.parse(await read('dump')).length : 0
}
