/**
 * Replaces `mesos-cni-port-mapper`, which the package lacks: it delegates to another CNI plugin, and
 * adds the same iptables rules. It never removes them, because the host ends with the test.
 *
 * **Source:** Apache Mesos `src/slave/containerizer/mesos/isolators/network/cni/plugins/port_mapper`
 */
import { text } from 'node:stream/consumers'
import { execCommand } from '../../../src/base/exec.ts'

interface Configuration {
  readonly name: string
  readonly chain: string
  readonly delegate: { readonly type: string; readonly bridge: string }
  readonly args: Readonly<Record<string, { readonly network_info: NetworkInfo }>>
}

interface NetworkInfo {
  readonly port_mappings?: readonly { host_port: number; container_port: number }[]
}

const { name, chain, delegate, args } = JSON.parse(await text(process.stdin)) as Configuration
const input = JSON.stringify({ ...delegate, name, cniVersion: '0.2.0' })
const result = await execCommand(`/usr/lib/cni/${delegate.type}`, [], input)
const nat = (rule: string) => execCommand('iptables', ['-w', '-t', 'nat', ...rule.split(' ')])

if (process.env['CNI_COMMAND'] === 'ADD') {
  const [address] = (JSON.parse(result) as { ip4: { ip: string } }).ip4.ip.split('/')
  await nat(`--list ${chain}`).catch(async () => {
    await nat(`-N ${chain}`)
    await nat(`-A PREROUTING -m addrtype --dst-type LOCAL -j ${chain}`)
    await nat(`-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j ${chain}`)
  })
  for (const mapping of args['org.apache.mesos']?.network_info.port_mappings ?? []) {
    const match = `! -i ${delegate.bridge} -p tcp --dport ${mapping.host_port}`
    await nat(`-A ${chain} ${match} -j DNAT --to-destination ${address}:${mapping.container_port}`)
  }
}
process.stdout.write(result)
