/** The layout blocks of a page: heading, cards, and loading and error states. */
import type { ComponentChildren, VNode } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { UserFacingError } from '../../src/base/errors.ts'
import type { MissingNode } from '../../src/model/cluster-view.ts'
import type { ApiResult } from '../state/api.ts'
import { formatCountWithNoun } from './format.ts'
import { Icon, TroubleshootingHint } from './inline.tsx'

/** The page heading, with the CLI command that shows the same data. Also sets the tab's title. */
export function PageHeading(props: {
  title: string
  command: string
  state?: ComponentChildren
  children?: ComponentChildren
}): VNode {
  useEffect(() => {
    document.title = `${props.title} · navstar`
  }, [props.title])
  return (
    <div class="heading">
      <div>
        <div class="row">
          <h1>{props.title}</h1>
          {props.state}
        </div>
        <p class="facts muted">{props.children}</p>
      </div>
      <CopyableCliCommand text={props.command} />
    </div>
  )
}

/** Shows the command `navstar <text>` and copies it to the clipboard on click. */
export function CopyableCliCommand({ text }: { text: string }): VNode {
  const [isCopied, setCopied] = useState(false)
  const line = `navstar ${text}`
  const copy = () => void navigator.clipboard.writeText(line).then(() => setCopied(true))
  return (
    <button
      type="button"
      class="command"
      title="Copy: the same in a terminal"
      onClick={copy}
      onBlur={() => setCopied(false)}
    >
      <code>{line}</code>
      <Icon name={isCopied ? 'check' : 'copy'} />
    </button>
  )
}

/** A titled section of a page. `aside` is shown in the header, next to the title. */
export function Card(props: {
  title: string
  aside?: ComponentChildren
  children: ComponentChildren
}): VNode {
  return (
    <section class="card" aria-label={props.title}>
      <header>
        <h2>{props.title}</h2>
        {props.aside}
      </header>
      {props.children}
    </section>
  )
}

/**
 * Shows one statistic as a label, a value and an optional caption (`children`). It must be placed
 * inside a `<dl class="figures">` element.
 */
export function LabelledValue(props: {
  label: string
  value: string
  children?: ComponentChildren
}): VNode {
  return (
    <div>
      <dt>{props.label}</dt>
      <dd>
        <b>{props.value}</b>
        <span class="muted">{props.children}</span>
      </dd>
    </div>
  )
}

/** Shows the message of a failed API request, together with the daemon's suggested remedy. */
export function ErrorNotice({ problem }: { problem: UserFacingError }): VNode {
  return (
    <div class="notice" role="alert">
      <strong class="sentence">{problem.message}</strong>
      <TroubleshootingHint text={problem.hint} />
    </div>
  )
}

/** Shown in place of data that is not available: the API request's error, or a loading message. */
export function LoadingOrErrorPlaceholder({ result }: { result: ApiResult<unknown> }): VNode {
  if (result.error) return <ErrorNotice problem={result.error} />
  return (
    <p class="empty" aria-busy="true">
      Loading…
    </p>
  )
}

const MAX_LISTED_NODES = 3

/**
 * Warns that some nodes did not report traffic statistics, and names the first few with the reason.
 */
export function NodesNotReportingWarning({
  nodes = [],
}: {
  nodes: readonly MissingNode[] | undefined
}): VNode | null {
  if (nodes.length === 0) return null
  const named = nodes.slice(0, MAX_LISTED_NODES).map(({ host, reason }) => `${host} (${reason})`)
  return (
    <p class="missing">
      <strong class="warning">
        No statistics from {formatCountWithNoun(nodes.length, 'node')}:
      </strong>{' '}
      {named.join(', ')}
      {nodes.length > MAX_LISTED_NODES && ` and ${nodes.length - MAX_LISTED_NODES} more`}
    </p>
  )
}
