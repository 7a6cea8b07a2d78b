/** Tests `navstar-cni` in real network namespaces, invoked as container runtimes invoke it. */
import { readdir } from 'node:fs/promises'
import { describe, expect, test } from 'vitest'
import { CNI_VERSIONS } from '../../../src/cni/request.ts'
import { ipIn } from '../../../testbed/network/ip-command.ts'
import { sharedHost } from './shared-cni-host.ts'

const open = sharedHost()

describe('navstar-cni', () => {
  test('attaches containers that reach each other, themselves and the host', async (ctx) => {
    const host = await open(ctx)
    const configuration = host.configuration()
    const [a, b] = [await host.addContainer(), await host.addContainer()]
    for (const container of [a, b]) {
      const added = await host.call({ verb: 'ADD', configuration, container })
      expect(added).toMatchObject({ code: 0, errors: '' })
    }
    for (const address of ['9.0.1.2', '9.0.1.1', 'fd01:b::1:0:0:2', 'fd01:b::1:0:0:1']) {
      expect([address, await host.reaches(b, address)]).toEqual([address, true])
    }
    const [link] = await host.show(a, ['link', 'show', 'eth0'])
    expect(link).toMatchObject({ mtu: 1420, address: '02:6e:09:00:01:02' })
    const [port] = await host.show(host.name, ['-details', 'link', 'show', 'type', 'veth'])
    expect(port).toMatchObject({
      master: 'm-dcos',
      linkinfo: { info_slave_data: { hairpin: true } },
    })
    for (const container of [a, b]) {
      expect(await host.call({ verb: 'DEL', configuration, container })).toMatchObject({ code: 0 })
      await host.removeContainer(container)
    }
    expect(await host.leaks()).toEqual([])
  })

  test('leaves an attached container unchanged on a repeated ADD, and detects missing configuration', async (ctx) => {
    const host = await open(ctx)
    const container = await host.addContainer()
    const add = { verb: 'ADD', configuration: host.configuration(), container }
    const { output: prevResult } = await host.call(add)
    const links = await host.veths()
    expect((await host.call(add)).output).toEqual(prevResult)
    expect(await host.veths()).toEqual(links)
    const check = { ...add, verb: 'CHECK', configuration: host.configuration({ prevResult }) }
    expect(await host.call(check)).toMatchObject({ code: 0 })
    const [{ address }] = prevResult.ips
    await ipIn(container, [`address delete ${address} dev eth0`])
    const { code, output } = await host.call(check)
    expect({ code, output }).toMatchObject({ code: 1, output: { code: 111 } })
    expect(output.details).toContain(address.split('/')[0])
    await host.call({ ...add, verb: 'DEL' })
    await host.removeContainer(container)
    expect(await host.leaks()).toEqual([])
  })

  test('rejects an existing third-party interface and leaves it unchanged', async (ctx) => {
    const host = await open(ctx)
    const container = await host.addContainer()
    await ipIn(container, ['link add eth0 type bridge'])
    const add = { verb: 'ADD', configuration: host.configuration(), container }
    const { output } = await host.call(add)
    expect(output).toMatchObject({ code: 4, msg: 'the container has an interface eth0 already' })
    expect(await host.show(container, ['link', 'show', 'eth0'])).toHaveLength(1)
    expect(await host.leaks()).toEqual([])
    await host.removeContainer(container)
  })

  test('detaches a container whose namespace is gone', async (ctx) => {
    const host = await open(ctx)
    const container = await host.addContainer()
    const configuration = host.configuration()
    await host.call({ verb: 'ADD', configuration, container })
    await host.removeContainer(container)
    // As Mesos does after a reboot.
    const environment = { CNI_NETNS: undefined }
    const removed = await host.call({ verb: 'DEL', configuration, container, environment })
    expect(removed).toMatchObject({ code: 0 })
    expect(await host.leaks()).toEqual([])
  })

  test('releases attachments that the runtime no longer lists, including their links', async (ctx) => {
    const host = await open(ctx)
    const [kept, lost] = [await host.addContainer(), await host.addContainer()]
    const configuration = host.configuration()
    for (const container of [kept, lost]) {
      expect(await host.call({ verb: 'ADD', configuration, container })).toMatchObject({ code: 0 })
    }
    const valid = [{ containerID: kept, ifname: 'eth0' }]
    const known = host.configuration({ 'cni.dev/valid-attachments': valid })
    expect(await host.call({ verb: 'GC', configuration: known, container: '' })).toMatchObject({
      code: 0,
    })
    expect(await host.leaks()).toHaveLength(2)
    expect(await host.show(lost, ['link', 'show', 'type', 'veth'])).toEqual([])
    await host.call({ verb: 'DEL', configuration, container: kept })
    expect(await host.leaks()).toEqual([])
  })
})

describe('without a daemon navstar-cni', () => {
  test('waits in ADD, reports the outage in STATUS, and queues releases in DEL', async (ctx) => {
    const host = await open(ctx)
    const [container, other] = [await host.addContainer(), await host.addContainer()]
    const configuration = host.configuration()
    const add = { verb: 'ADD', configuration, container }
    expect(await host.call(add)).toMatchObject({ code: 0 })
    expect(await host.call({ ...add, verb: 'STATUS' })).toMatchObject({ code: 0 })
    await host.stopDaemon()
    const waiting = host.call({ ...add, container: other })
    expect((await host.call({ ...add, verb: 'STATUS' })).output).toMatchObject({
      cniVersion: '1.1.0',
      code: 50,
      details: expect.stringContaining('start navstar'),
    })
    const { output } = await host.call({ ...add, verb: 'VERSION' })
    expect(output).toEqual({ cniVersion: '1.1.0', supportedVersions: CNI_VERSIONS })
    expect(await host.call({ ...add, verb: 'DEL' })).toMatchObject({ code: 0 })
    expect(await host.veths()).toEqual([])
    expect(await readdir(host.queueDirectory)).toHaveLength(1)
    // The daemon creates bridges only after it has started serving.
    await ipIn(host.name, ['link set m-dcos down name later'])
    await host.startDaemon()
    await expect.poll(() => host.leaks()).toEqual([`dcos/${other}/eth0`])
    await ipIn(host.name, ['link set later name m-dcos up'])
    expect(await waiting).toMatchObject({ code: 0, errors: '' })
    expect(await host.call({ ...add, container: other, verb: 'DEL' })).toMatchObject({ code: 0 })
    expect(await host.leaks()).toEqual([])
  })
})
