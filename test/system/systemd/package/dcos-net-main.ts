/** Holds the ports of dcos-net, in a cluster without tasks. */
import { createSocket } from 'node:dgram'
import { createServer } from 'node:http'

createSocket('udp4').bind(53, '198.51.100.1')
createServer().listen(62501)
createServer(({ url }, response) =>
  response.writeHead(url?.includes('navstar') ? 404 : 200).end('[]'),
).listen(62080, '127.0.0.1')
