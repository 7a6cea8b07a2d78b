/** Prints what `detectDcosNet` finds next to a server whose access path answers with the given status, or never. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import { DCOS_NET_PORTS, detectDcosNet } from '../../../src/migration/dcos-net.ts'

const [, , accessStatus] = process.argv
const server = createServer(({ url }, response) => {
  if (url === '/v1/vips') response.end('[]')
  else if (accessStatus !== 'never') response.writeHead(Number(accessStatus)).end()
})
await once(server.listen(DCOS_NET_PORTS.api, '127.0.0.1'), 'listening')
console.log((await detectDcosNet()) ?? 'nothing')
server.close().closeAllConnections()
