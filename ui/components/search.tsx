/** The global search across services, backends, tasks, nodes, networks and DNS names. */
import type { VNode } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { NetworksView } from '../../src/api/routes/networks.ts'
import type { NodesView, ServicesView, TaskList } from '../../src/model/cluster-view.ts'
import { useApiFetch } from '../state/api.ts'
import { buildPageHref, withQuery } from '../state/route.ts'
import { Dialog } from './dialog.tsx'
import { formatCountWithNoun } from './format.ts'
import { Icon, StatusBadge } from './inline.tsx'
import { filterNodes, summarizeNodeState } from './node-state.ts'

interface Match {
  readonly kind: string
  readonly text: string
  readonly href: string
  readonly state?: string
}

const MAX_MATCHES_PER_KIND = 4

/** The button that opens the search dialog. The `/` key opens it too. */
export function SearchButton(): VNode {
  const [isOpen, setOpen] = useState(false)
  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      if (event.key !== '/' || event.target instanceof HTMLInputElement) return
      event.preventDefault()
      setOpen(true)
    }
    addEventListener('keydown', onKey)
    return () => removeEventListener('keydown', onKey)
  }, [])
  return (
    <>
      <button
        type="button"
        class="button search"
        aria-label="Search"
        aria-keyshortcuts="/"
        onClick={() => setOpen(true)}
      >
        <Icon name="search" />
        <span>Search</span>
        <kbd>/</kbd>
      </button>
      {isOpen && <SearchDialog onClose={() => setOpen(false)} />}
    </>
  )
}

function SearchDialog({ onClose }: { onClose: () => void }): VNode {
  const [text, setText] = useState('')
  const [selected, setSelected] = useState(0)
  const [isEntered, setEntered] = useState(false)
  const matches = useMatches(text.trim())
  // If Enter is pressed before the matches have loaded, navigate once they arrive.
  const entered = isEntered ? matches[selected] : undefined
  useEffect(() => {
    if (entered === undefined) return
    location.hash = entered.href
    onClose()
  }, [entered, onClose])
  const onKey = (event: KeyboardEvent) => {
    if (event.key === 'Enter') setEntered(true)
    else if (event.key === 'ArrowDown')
      setSelected(selected + 1 < matches.length ? selected + 1 : 0)
    else if (event.key === 'ArrowUp') setSelected(Math.max(0, selected - 1))
    else return
    event.preventDefault()
  }
  return (
    <Dialog label="Search" onClose={onClose}>
      <input
        class="query"
        role="combobox"
        aria-label="Search"
        aria-expanded="true"
        aria-controls="matches"
        aria-activedescendant={matches[selected] && `match-${selected}`}
        placeholder="Service, task, address, node, network or name"
        value={text}
        onKeyDown={onKey}
        onInput={(event) => {
          setText(event.currentTarget.value)
          setSelected(0)
        }}
      />
      <div id="matches" role="listbox" aria-label="Matches" aria-busy={matches.length === 0}>
        {matches.map(({ kind, text, href, state }, index) => (
          <a
            key={href}
            id={`match-${index}`}
            href={href}
            role="option"
            aria-selected={index === selected}
            onClick={onClose}
          >
            <span class="muted">{kind}</span>
            <span>{text}</span>
            {state && <StatusBadge word={state} />}
          </a>
        ))}
      </div>
    </Dialog>
  )
}

function toTaskMatches(view: TaskList | undefined, q: string): readonly Match[] {
  const { tasks = [], total = 0 } = view ?? {}
  const matches = tasks.map(({ id, name, host }) => {
    return { kind: 'Task', text: `${name} on ${host}`, href: buildPageHref('tasks', { q: id }) }
  })
  if (total <= tasks.length) return matches
  const text = `All ${formatCountWithNoun(total, 'task')}`
  return [...matches, { kind: 'List', text, href: buildPageHref('tasks', { q }) }]
}

/**
 * Returns the search results for the text `q`, or an empty list while its API requests are pending.
 */
function useMatches(q: string): readonly Match[] {
  const services = useApiFetch<ServicesView>(
    withQuery('cluster/services', { q, limit: MAX_MATCHES_PER_KIND }),
  )
  const tasks = useApiFetch<TaskList>(
    withQuery('cluster/tasks', { q, limit: MAX_MATCHES_PER_KIND }),
  )
  const nodes = useApiFetch<NodesView>('cluster/nodes')
  const networks = useApiFetch<NetworksView>('networks')
  if (![services, nodes, networks].every(({ value, error }) => value ?? error)) return []
  const total = services.value?.total ?? 0
  const matches: Match[] = []
  for (const node of filterNodes(nodes.value?.nodes ?? [], q).slice(0, MAX_MATCHES_PER_KIND)) {
    const { host, hostname = '' } = node
    matches.push({
      kind: 'Node',
      text: `${host} ${hostname}`,
      href: buildPageHref('node', { host }),
      state: summarizeNodeState(node),
    })
  }
  for (const { id, health } of services.value?.services ?? []) {
    matches.push({
      kind: 'Service',
      text: id,
      href: buildPageHref('service', { name: id }),
      state: health,
    })
  }
  if (total > MAX_MATCHES_PER_KIND)
    matches.push({
      kind: 'List',
      text: `All ${formatCountWithNoun(total, 'service')}`,
      href: buildPageHref('services', { q }),
    })
  for (const { name, subnets } of networks.value?.networks ?? []) {
    const text = [name, ...subnets].join(' ')
    if (text.includes(q))
      matches.push({ kind: 'Network', text, href: buildPageHref('networks', { name }) })
  }
  // The task list waits for all nodes, so it must not delay the other matches.
  if (q === '' || !(tasks.value ?? tasks.error)) return matches
  matches.push(...toTaskMatches(tasks.value, q))
  matches.push({ kind: 'Name', text: `Resolve ${q}`, href: buildPageHref('names', { name: q }) })
  return matches
}
