/** Gives installed hosts the machine's `wireguard-go`, and shows what their switch carries. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { copyFile } from 'node:fs/promises'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type { Lan } from './lan.ts'

export async function installWireguardGo(lan: Lan, hosts = lan.hosts): Promise<void> {
  for (const name of ['wg', 'wireguard-go'])
    await copyFile(`/usr/bin/${name}`, join(lan.folder, name))
  const script = `cd '${lan.folder}'; cp wg wireguard-go /usr/bin; sync -f /usr/bin`
  await Promise.all(hosts.map((host) => host.sh(script)))
}

/**
 * Returns the packets that pass the first switch during `work`, with the start of their content as text.
 *
 * @param filter an expression of pcap-filter(7)
 */
export async function capture(
  lan: Lan,
  filter: string,
  work: () => Promise<unknown>,
): Promise<string> {
  const enter = ['--net', `--target=${lan.router.systemd.pid}`]
  const flags = ['-Alni', 'br0', '-s', '300', '--immediate-mode', filter]
  const tcpdump = spawn('nsenter', [...enter, 'tcpdump', ...flags])
  const output = text(tcpdump.stdout)
  try {
    for (let said = ''; !said.includes('listening on'); ) said += await once(tcpdump.stderr, 'data')
    await work()
  } finally {
    tcpdump.kill()
  }
  return output
}
