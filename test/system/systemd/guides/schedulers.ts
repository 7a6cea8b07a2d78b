/** Starts a real Nomad or Mesos as a systemd service of an installed host, as their packages do. */
import { dirname, join } from 'node:path'
import { vi } from 'vitest'
import type { Machine } from '../../../../testbed/lan/machine.ts'
import { MESOS_PROGRAM, NOMAD_PROGRAM } from '../../../feature.ts'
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

/** The agent has no CNI directories, as after a new installation. */
const mesosUnit = (cgroup: string) => `[Service]
ExecStart=${MESOS_PROGRAM}
ExecStartPost=sh -c 'until curl -fs 127.0.0.1:5051/api/v1 --json @/etc/get-agent.json; do sleep 0.2; done'
Environment=LIBPROCESS_IP=10.99.0.1 LIBPROCESS_PORT=5050 MESOS_HOSTNAME=10.99.0.1 MESOS_REGISTRY=in_memory
Environment=MESOS_WORK_DIR=/var/lib/mesos MESOS_LAUNCHER_DIR=${dirname(MESOS_PROGRAM)}
Environment=MESOS_RESOURCES=cpus:64;mem:65536 MESOS_SYSTEMD_ENABLE_SUPPORT=false MESOS_LAUNCHER=linux
Environment=MESOS_CGROUPS_HIERARCHY=/run/cgroup MESOS_CGROUPS_ROOT=${cgroup}
Environment=MESOS_ISOLATION=network/cni,namespaces/pid,filesystem/linux
`

/** The master and the agent share a process and a port, so a proxy gives the agent its usual one. */
const AGENT_PROXY = `listen agent
  mode http
  bind :5051
  http-request set-path "/slave(1)%[path]"
  server mesos 10.99.0.1:5050
`

/**
 * Starts a master, an agent and the stand-in for Marathon on host 1.
 *
 * @param cgroup the containers' cgroup below the machine's freezer, which the caller removes
 */
export async function startMesos(host: Machine, cgroup: string): Promise<void> {
  await host.write('/etc/systemd/system/mesos-agent.service', mesosUnit(cgroup))
  await host.write('/etc/get-agent.json', '{"type": "GET_AGENT"}')
  await host.write('/etc/haproxy/haproxy.cfg', AGENT_PROXY)
  const marathon = join(import.meta.dirname, 'marathon-main.ts')
  await host.sh(`mkdir -p /run/cgroup/freezer; mount -t cgroup -o freezer freezer /run/cgroup/freezer
    systemctl daemon-reload; systemctl start haproxy mesos-agent
    systemd-run --unit marathon '${process.execPath}' '${marathon}' 10.99.0.1:5050`)
}
