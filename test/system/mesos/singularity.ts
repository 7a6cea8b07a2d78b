/**
 * Runs a real Singularity on the router of a Mesos cluster, with ZooKeeper and without a database.
 *
 * **Source:** Singularity `Docs/reference/configuration.md`, `Docs/reference/api.md`
 */
import { spawn } from 'node:child_process'
import { createWriteStream } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { onTestFinished, vi } from 'vitest'
import { CHECKOUT } from '../../../packaging/tree.ts'
import { SupervisedProcess } from '../../../testbed/host/supervised-process.ts'
import { MASTERS, type MesosCluster } from './mesos-cluster.ts'

const JAR = join(CHECKOUT, '.build/singularity/singularity.jar')
const JAVA = join(CHECKOUT, '.build/singularity/java/bin/java')
const URL = 'http://10.99.0.254:7099/singularity'
const JAVA_FLAGS = ['-Xmx512m', '-XX:+UseSerialGC', '-XX:TieredStopAtLevel=1']

const CONFIGURATION = {
  server: {
    type: 'simple',
    applicationContextPath: '/singularity',
    connector: { type: 'http', port: 7099 },
  },
  hostname: 'scheduler',
  mesos: {
    master: MASTERS.map((master) => `http://${master}/api/v1/scheduler`).join(),
    frameworkName: 'Singularity',
    frameworkId: 'Singularity',
    frameworkFailoverTimeout: 3600,
  },
  zookeeper: { quorum: '10.99.0.254:2181', zkNamespace: 'singularity' },
  ui: { baseUrl: URL },
}

/** Sends a request such as `POST /deploys`, and returns the response's body. */
type SingularityApi = (request: string, body?: object) => Promise<string>

/** Starts the scheduler for the rest of the test, and waits until it has subscribed. */
export async function startSingularity({
  lan,
  routerNamespace,
}: MesosCluster): Promise<SingularityApi> {
  const path = join(lan.folder, 'singularity.yaml')
  await writeFile(path, JSON.stringify(CONFIGURATION))
  const java = [JAVA, ...JAVA_FLAGS, '-jar', JAR, 'server', path]
  const child = spawn(
    'setpriv',
    ['--pdeathsig', 'KILL', 'nsenter', `--net=${routerNamespace}`, ...java],
    { cwd: lan.folder },
  )
  child.stdout.pipe(createWriteStream(join(CHECKOUT, '.build/logs/singularity.log')))
  const process = new SupervisedProcess('Singularity', child)
  onTestFinished(() => process.stop())
  const call: SingularityApi = (request, body) => {
    const [method, resource] = request.split(' ')
    const command = `curl -sSm 60 --fail-with-body -X ${method} ${body ? '--json @-' : ''} ${URL}/api${resource}`
    return lan.router.sh(command, JSON.stringify(body))
  }
  const isSubscribed = `curl -sSm 5 ${MASTERS[0]}/frameworks | grep -q '"name":"Singularity"'`
  await vi.waitFor(() => Promise.all([call('GET /requests'), lan.router.sh(isSubscribed)]), {
    timeout: 240_000,
    interval: 2000,
  })
  return call
}
