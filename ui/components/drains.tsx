/**
 * UI controls to drain a backend or host (stop new connections to it) and to undo that. Also lists
 * the backends and hosts that are currently drained.
 */
import { signal } from '@preact/signals'
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { UserFacingError } from '../../src/base/errors.ts'
import type { DrainRequest, DrainsView } from '../../src/model/cluster-view.ts'
import { adminToken, sendApiRequest } from '../state/api.ts'
import { useLiveApiResource } from '../state/live.ts'
import { buildPageHref } from '../state/route.ts'
import { AdminTokenInput, Dialog } from './dialog.tsx'
import { formatCountWithNoun, quoteShellArgument } from './format.ts'
import { NodeLink, SinceTimestampLabel } from './inline.tsx'
import { Card, CopyableCliCommand, ErrorNotice, NodesNotReportingWarning } from './layout.tsx'
import { Table, type TableColumn } from './table.tsx'

/**
 * The drain or undrain request shown in the confirmation dialog. It is global rather than component
 * state, so that the dialog stays open if a live update removes the button that opened it.
 */
const pendingRequest = signal<DrainRequest>()

/** Opens the confirmation dialog to drain `target`, or to undrain it if `isDrained` is set. */
export function DrainButton({
  target,
  isDrained,
  isHost,
}: {
  target: string
  isDrained: boolean
  isHost: boolean
}): VNode {
  const label = `${isDrained ? 'Undrain' : 'Drain'}${isHost ? ' host' : ''}`
  const propose = () => {
    pendingRequest.value = { target, isDrained: !isDrained }
  }
  return (
    <button type="button" class="button" aria-label={`${label} ${target}`} onClick={propose}>
      {label}
    </button>
  )
}

/** The confirmation dialog that a {@link DrainButton} opens. It is mounted once for all pages. */
export function DrainDialog(): VNode | null {
  return pendingRequest.value ? <Confirmation request={pendingRequest.value} /> : null
}

function dismiss(): void {
  pendingRequest.value = undefined
}

function Confirmation({ request }: { request: DrainRequest }): VNode {
  const [problem, setProblem] = useState<UserFacingError>()
  const [isSending, setSending] = useState(false)
  const [needsToken, setNeedsToken] = useState(false)
  const isRefused = problem?.code === 'DRAIN_REFUSED'
  const verb = request.isDrained ? 'Drain' : 'Undrain'
  const send = async (event: Event) => {
    event.preventDefault()
    setSending(true)
    const { error } = await sendApiRequest('cluster/drains', { ...request, isForced: isRefused })
    const isLocked = error?.code === 'ADMIN_TOKEN_NEEDED'
    setSending(false)
    setNeedsToken(isLocked)
    setProblem(isLocked && adminToken.value === '' ? undefined : error)
    if (error === undefined) dismiss()
  }
  return (
    <Dialog label={`${verb} ${request.target}`} onClose={dismiss}>
      <form class="question" onSubmit={(event) => void send(event)}>
        <h2>
          {verb} {request.target}?
        </h2>
        <p class="muted">
          {request.isDrained
            ? 'No node sends it new connections. Open connections go on until they end. You can take this back at any time.'
            : 'All nodes send it new connections again.'}
        </p>
        {problem && <ErrorNotice problem={problem} />}
        {needsToken && <AdminTokenInput />}
        {isRefused && (
          <label class="row">
            <input type="checkbox" required /> I accept that a service is left without backends
          </label>
        )}
        <CopyableCliCommand
          text={`${/^\[|^[^:]+:\d+$/.test(request.target) ? 'services' : 'nodes'} ${verb.toLowerCase()} ${quoteShellArgument(request.target)}${isRefused ? ' --yes' : ''}`}
        />
        <footer class="row">
          <button type="button" class="button" autofocus onClick={dismiss}>
            Cancel
          </button>
          <button type="submit" class="button primary" disabled={isSending}>
            {isRefused ? 'Drain anyway' : verb}
          </button>
        </footer>
      </form>
    </Dialog>
  )
}

const COLUMNS: readonly TableColumn<DrainsView['drains'][number]>[] = [
  {
    title: 'Target',
    cell: ({ kind, target }) =>
      kind === 'host' ? (
        <NodeLink host={target} />
      ) : (
        <a href={buildPageHref('services', { q: target })}>{target}</a>
      ),
  },
  {
    title: 'Still open',
    class: 'text',
    cell: ({ openConnections: open }) =>
      open === undefined ? (
        'open connections unknown'
      ) : (
        <strong>{formatCountWithNoun(open, 'open connection')}</strong>
      ),
  },
  {
    title: 'Drained',
    class: 'text',
    cell: ({ sinceMs }) => <SinceTimestampLabel atMs={sinceMs} />,
  },
  { title: 'Ordered by', class: 'text', cell: ({ origin }) => origin ?? 'unknown' },
  {
    title: 'Action',
    class: 'action',
    cell: ({ kind, target }) => <DrainButton target={target} isDrained isHost={kind === 'host'} />,
  },
]

/**
 * Lists the backends and hosts that are being drained, limited to `targets` if given. Renders
 * nothing if there are none.
 */
export function DrainingBackendsAndHostsCard({
  targets,
}: {
  targets?: readonly string[]
}): VNode | null {
  const { value, error } = useLiveApiResource<DrainsView>('cluster/drains')
  if (error) return <ErrorNotice problem={error} />
  const drains = value?.drains.filter(({ target }) => targets?.includes(target) ?? true) ?? []
  if (drains.length === 0) return null
  return (
    <Card title="Drains" aside={<NodesNotReportingWarning nodes={value?.missing} />}>
      <Table columns={COLUMNS} rows={drains} keyOf={({ target }) => target} empty="" />
    </Card>
  )
}
