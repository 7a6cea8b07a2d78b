/**
 * The responses of DC/OS' overlay modules. The host with the address x.x.x.N gets the Nth VTEP and subnets.
 *
 * **Source:** DC/OS `dcos-mesos-modules` `overlay/messages.proto` (AgentInfo, State)
 */

/** Returns the document at a path of the agent or master on the host `ip`, if there is one. */
export function findOverlayDocument(
  path: string,
  ip: string,
  allIps: readonly string[],
): object | undefined {
  if (path === '/overlay-agent/overlay') return buildAgentInfo(ip)
  return path === '/overlay-master/state' ? { agents: allIps.map(buildAgentInfo) } : undefined
}

function buildAgentInfo(ip: string): object {
  const number = ip.split('.')[3] ?? ''
  const vxlan = {
    vni: 1024,
    vtep_name: 'vtep1024',
    vtep_ip: `44.128.0.${number}/20`,
    vtep_ip6: `fd01:a::${number}/64`,
    vtep_mac: `70:b3:d5:80:00:${number.padStart(2, '0')}`,
    vtep_mtu: 1420,
  }
  const overlays = [
    { info: { name: 'dcos', subnet: '9.0.0.0/8', prefix: 24 }, subnet: `9.0.${number}.0/24` },
    {
      info: { name: 'dcos6', subnet6: 'fd01:b::/64', prefix6: 80 },
      subnet6: `fd01:b::${number}:0:0:0/80`,
    },
  ]
  return {
    ip,
    overlays: overlays.map((each) => ({
      ...each,
      backend: { vxlan },
      state: { status: 'STATUS_OK' },
    })),
  }
}
