/** Builds requests as `navstar-cni` sends them, and a CNI server that handles them. */
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import type { DaemonContext } from '../../src/base/context.ts'
import { CniServer } from '../../src/cni/server.ts'
import type { Attachment } from '../../src/model/attachment.ts'
import type { Ipam } from '../../src/overlay/ipam/ipam.ts'
import { testContext, testDirectory } from '../context.ts'
import { recordedAddresses } from './recorded-addresses.ts'

/** One invocation of the plugin by a container runtime. */
export interface RuntimeCall {
  readonly verb: string
  readonly configuration: unknown
  readonly containerId?: string
  readonly args?: string
}

/** The daemon's parsed response line. */
interface CniResponse {
  readonly kind: 'done' | 'failed'
  readonly result?: Record<string, unknown>
  readonly wiring?: Record<string, unknown>
  readonly released?: readonly unknown[]
  readonly error?: { readonly cniVersion?: string; readonly code: number; readonly msg: string }
}

/** Builds the request line for `eth0` of a container, by default `c1`. */
export function buildRequestLine({
  verb,
  configuration,
  containerId = 'c1',
  args,
}: RuntimeCall): string {
  const environment = {
    CNI_COMMAND: verb,
    CNI_CONTAINERID: containerId,
    CNI_IFNAME: 'eth0',
    CNI_NETNS: `/run/netns/${containerId}`,
    ...(args !== undefined && { CNI_ARGS: args }),
  }
  return JSON.stringify({
    protocol: 1,
    verb,
    environment,
    configuration:
      typeof configuration === 'string' ? configuration : JSON.stringify(configuration),
    hostInterface: `nv-${containerId}`,
  })
}

interface OpenAddresses {
  readonly directory: string
  readonly ctx: DaemonContext
  readonly addresses: Ipam
  /** Returns the current attachments. */
  readonly attachments: () => readonly Attachment[]
}

/** A CNI server and its address allocator. */
export interface CniFixture extends Omit<OpenAddresses, 'directory' | 'ctx'> {
  readonly server: CniServer
  readonly ask: (call: RuntimeCall) => Promise<CniResponse>
  readonly queueDirectory: string
}

/** Creates an address allocator whose state directory is removed after the test. */
function openAddresses(): OpenAddresses {
  const directory = testDirectory()
  const ctx = testContext()
  const addresses = recordedAddresses({ ...ctx, stateDirectory: directory })
  const attachments = () => [...addresses.attachments.snapshot.rows.values()]
  return { directory, ctx, addresses, attachments }
}

/** Creates a CNI server with its own allocator and an empty DEL queue. */
export async function createCniFixture(): Promise<CniFixture> {
  const { directory, ctx, addresses, attachments } = openAddresses()
  const queueDirectory = join(directory, 'queue')
  await mkdir(queueDirectory)
  const server = new CniServer(ctx, queueDirectory, addresses)
  const ask = async (call: RuntimeCall): Promise<CniResponse> =>
    JSON.parse(await server.handleLine(buildRequestLine(call))) as CniResponse
  return { server, ask, attachments, addresses, queueDirectory }
}
