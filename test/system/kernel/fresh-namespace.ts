import { onTestFinished, type TestContext } from 'vitest'
import { execCommand } from '../../../src/base/exec.ts'
import { type NetNamespace, openNamespace } from '../../../src/kernel/namespace.ts'
import { addNamespaces } from '../../../testbed/network/ip-command.ts'
import { type Feature, requireFeature } from '../../feature.ts'

let count = 0

interface FreshNamespace extends Omit<NetNamespace, 'close'> {
  readonly path: string
  /** Deletes the namespace. */
  close(): Promise<void>
}

export async function makeNamespace(): Promise<FreshNamespace> {
  const name = `nsv-fresh-${process.pid}-${count++}`
  await addNamespaces(name)
  const path = `/run/netns/${name}`
  const namespace = await openNamespace(path)
  const close = async () => {
    namespace.close()
    await execCommand('ip', ['netns', 'delete', name])
  }
  return { ...namespace, path, close }
}

/** Creates a network namespace for one test. Skips the test if root or a feature is missing. */
export async function freshNamespace(
  ctx: TestContext,
  ...features: readonly Feature[]
): Promise<FreshNamespace> {
  for (const feature of ['root', ...features] as const) await requireFeature(ctx, feature)
  const namespace = await makeNamespace()
  onTestFinished(() => namespace.close())
  return namespace
}
