import type { ComponentChildren, VNode } from 'preact'
import { useLayoutEffect, useRef } from 'preact/hooks'
import { adminToken } from '../state/api.ts'

/** A modal dialog. Escape or a click outside closes it and restores the previous focus. */
export function Dialog(props: {
  label: string
  onClose: () => void
  children: ComponentChildren
}): VNode {
  const dialog = useRef<HTMLDialogElement>(null)
  useLayoutEffect(() => {
    const element = dialog.current
    element?.showModal()
    return () => element?.close()
  }, [])
  return (
    <dialog ref={dialog} aria-label={props.label} closedby="any" onCancel={props.onClose}>
      {props.children}
    </dialog>
  )
}

/**
 * A password field for the admin token, which authorizes changes through the API. The user may also
 * paste the login URL that the `navstar ui` command prints, which contains the token.
 */
export function AdminTokenInput(): VNode {
  const input = useRef<HTMLInputElement>(null)
  useLayoutEffect(() => input.current?.focus(), [])
  return (
    <label class="field">
      <strong>Admin token</strong>
      <input
        ref={input}
        type="password"
        autocomplete="off"
        required
        onChange={(event) => {
          adminToken.value = event.currentTarget.value.replace(/^.*#token=|[^!-~]/g, '')
        }}
      />
      <span class="muted">
        Run <code>sudo navstar ui</code> on this node and paste the address that it prints.
      </span>
    </label>
  )
}
