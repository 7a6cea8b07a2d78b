/**
 * Runs a task's container as Mesos' Docker executor does. The agent passes the container's name and
 * the Docker client on the executor's command line.
 *
 * **Source:** Apache Mesos `src/docker/executor.cpp`
 */
import { parseArgs } from 'node:util'
import { execCommand } from '../../../src/base/exec.ts'

/** The fields of a ContainerInfo message that the executor reads. */
export interface DockerContainerInfo {
  readonly network_infos?: readonly { readonly name: string }[]
  readonly docker?: {
    readonly image: string
    readonly network: 'HOST' | 'BRIDGE' | 'USER'
    readonly port_mappings?: readonly { host_port: number; container_port: number }[]
  }
}

export interface RunningTask {
  /** Additional fields of the status update `TASK_RUNNING`. */
  readonly status: object
  kill(): Promise<void>
}

/** Starts the container, and reports its addresses unless it uses the host's network. */
export async function runInDocker(
  { docker: info, network_infos = [] }: DockerContainerInfo,
  command: string,
): Promise<RunningTask> {
  const { values: flags } = parseArgs({ strict: false })
  const docker = (...args: string[]) =>
    execCommand(String(flags['docker']), ['-H', `unix://${flags['docker_socket']}`, ...args])
  const name = String(flags['container'])
  const { image = '', network = 'HOST', port_mappings = [] } = info ?? {}
  await docker(
    ...['run', '--detach', '--name', name, '--dns', '198.51.100.1'],
    ...['--network', network_infos[0]?.name ?? network.toLowerCase()],
    ...port_mappings.flatMap((each) => ['--publish', `${each.host_port}:${each.container_port}`]),
    ...[image, '/bin/busybox', 'sh', '-c', command],
  )
  const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}'
  const addresses = (await docker('inspect', '--format', format, name)).match(/\S+/g) ?? []
  const ip_addresses = addresses.map((ip_address) => ({ ip_address }))
  const container_status = { network_infos: [{ ...network_infos[0], ip_addresses }] }
  return {
    status: addresses.length > 0 ? { container_status } : {},
    kill: async () => void (await docker('rm', '--force', name)),
  }
}
