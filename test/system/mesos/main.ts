/** Runs a real Mesos as `testbed/mesos/main.ts` runs a simulated one: `main.ts DIRECTORY CGROUP [DOCKER_SOCKET]`. */
import { failOnCrash } from '../../../testbed/host/supervised-process.ts'
import { serveCalls } from '../../../testbed/mesos/proxy.ts'
import { RealMesos } from './real-mesos.ts'

const [directory = '', cgroup = '', dockerSocket] = process.argv.slice(2)
serveCalls(new RealMesos(directory, cgroup, dockerSocket))

// The test supervises this process, so a crash of Mesos has to end it too.
await failOnCrash(() => new Promise(() => undefined)).catch((crash: Error) => {
  console.error(crash.message)
  process.exit(1)
})
