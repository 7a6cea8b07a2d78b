/**
 * A backend that answers every TCP message and UDP datagram with its name, on IPv4 and IPv6.
 * Usage: `--port 7000 --name web@h1`.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { parseArgs } from 'node:util'

const { values } = parseArgs({ options: { port: { type: 'string' }, name: { type: 'string' } } })
const [port, name] = [Number(values.port), values.name ?? '']

const tcp = createServer({ noDelay: true }, (socket) => {
  socket.on('data', () => socket.write(name))
  socket.on('error', () => socket.destroy())
})
const udp = createSocket('udp6', (_, from) => udp.send(name, from.port, from.address))
await Promise.all([once(tcp.listen(port, '::'), 'listening'), once(udp.bind(port), 'listening')])
process.stdout.write('ready\n')
