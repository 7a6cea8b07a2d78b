/** Starts a real Nomad as a systemd service of an installed host, as its package does. */
import { vi } from 'vitest'
import type { Machine } from '../../../../testbed/lan/machine.ts'
import { NOMAD_PROGRAM } from '../../../feature.ts'
import { POLL_OPTIONS } from '../cluster/poll.ts'

const NOMAD_CONFIG = `
data_dir = "/var/lib/nomad"
disable_update_check = true
advertise {
  http = "10.99.0.1"
  rpc  = "10.99.0.1"
  serf = "10.99.0.1"
}
server {
  enabled          = true
  bootstrap_expect = 1
}
client {
  enabled           = true
  network_interface = "eth0"
  cpu_total_compute = 10000
  options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault" }
}`

/** Nomad refuses a cgroup file system without controllers, but runs without any. */
const NOMAD_UNIT = `[Service]
ExecStart=unshare --mount sh -c 'umount --lazy /sys/fs/cgroup; exec nomad agent -config /etc/nomad.d'
ExecReload=kill -HUP $MAINPID
`

/** Starts a server and a client with the Docker driver on host 1. */
export async function startNomad(host: Machine): Promise<void> {
  await host.write('/etc/nomad.d/nomad.hcl', NOMAD_CONFIG)
  await host.write('/etc/systemd/system/nomad.service', NOMAD_UNIT)
  await host.sh(`ln -s '${NOMAD_PROGRAM}' /usr/bin; systemctl start nomad`)
  await vi.waitFor(() => host.sh('nomad node status | grep ready'), POLL_OPTIONS)
}
