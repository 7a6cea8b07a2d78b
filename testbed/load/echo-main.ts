/**
 * A backend that reports its client's address: `echo-main.ts PORT`. An HTTP response and a UDP reply
 * start with that address and a newline, followed by the request's body.
 */
import { createSocket } from 'node:dgram'
import { createServer } from 'node:http'

const port = Number(process.argv[2])
const toLine = (address = '') => `${address.replace('::ffff:', '')}\n`

createServer((request, response) => {
  response.write(toLine(request.socket.remoteAddress))
  request.pipe(response)
}).listen(port)

const socket = createSocket('udp6').bind(port)
socket.on('message', (body, client) => {
  socket.send([toLine(client.address), body], client.port, client.address)
})
process.on('SIGTERM', () => process.exit())
