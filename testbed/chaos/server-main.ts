/**
 * A backend that answers every TCP message and UDP datagram with its name, on IPv4 and IPv6.
 * Usage: `--port 7000 --name web@h1 [--shows-client]`. The flag appends ` for ADDRESS`.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { parseArgs } from 'node:util'

const { values } = parseArgs({
  options: {
    port: { type: 'string' },
    name: { type: 'string' },
    'shows-client': { type: 'boolean' },
  },
})
const [port, name] = [Number(values.port), values.name ?? '']
const answerTo = (client = '') =>
  values['shows-client'] ? `${name} for ${client.replace('::ffff:', '')}` : name

const tcp = createServer({ noDelay: true }, (socket) => {
  socket.on('data', () => socket.write(answerTo(socket.remoteAddress)))
  socket.on('error', () => socket.destroy())
})
const udp = createSocket('udp6', (_, from) =>
  udp.send(answerTo(from.address), from.port, from.address),
)
await Promise.all([once(tcp.listen(port, '::'), 'listening'), once(udp.bind(port), 'listening')])
process.stdout.write('ready\n')
