/**
 * Holds TCP connections without any timeout. Usage: `busy|idle ADDRESS:PORT…`. A busy connection keeps
 * asking, and an idle one only waits. Prints one line per event: `open`, `closed` and, after SIGUSR2, `works`.
 */
import { connect } from 'node:net'

const [mode, ...targets] = process.argv.slice(2)

for (const target of targets) {
  const [host = '', port] = target.split(':')
  const socket = connect({ host, port: Number(port) })
  let [server, event]: [string?, (string | undefined)?] = ['', 'open']
  socket.on('data', (answer) => {
    server ||= String(answer).split(' ')[0] ?? ''
    if (event) console.log(`${event} ${target} ${server}`)
    event = undefined
    if (mode === 'busy') setTimeout(() => socket.writable && socket.write('?'), 250)
  })
  socket.on('error', () => undefined).on('close', () => console.log(`closed ${target} ${server}`))
  process.setMaxListeners(0).on('SIGUSR2', () => {
    event = 'works'
  })
  socket.write('?')
}
