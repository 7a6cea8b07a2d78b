/** The codes of the API, in alphabetical order. */
export const ADMIN_ERROR_CODES = {
  ADMIN_BIND_FAILED: {
    summary: 'The admin address cannot be bound',
    hint: 'Another process holds the port; choose another with --admin-listen or --admin-tls-listen.',
  },
  ADMIN_BUSY: {
    summary: 'Too many event streams are open',
    hint: 'Close some pages of the UI, or use another node.',
  },
  ADMIN_HOST_REFUSED: {
    summary: 'The request has an unexpected Host or Origin header',
    hint: 'Use localhost or 127.0.0.1; other names work only at --admin-tls-listen. Origin must match Host.',
  },
  ADMIN_METHOD_REFUSED: {
    summary: 'The resource does not support this method',
    hint: 'The Allow header lists the supported methods.',
  },
  ADMIN_NOT_FOUND: {
    summary: 'There is no such resource',
    hint: 'Check the path; an older daemon may not have it yet.',
  },
  ADMIN_REQUEST_INVALID: {
    summary: 'The request could not be understood',
    hint: 'See the cause for details. A POST needs a JSON body and content type.',
  },
  ADMIN_TOKEN_NEEDED: {
    summary: 'The request needs the token',
    hint: 'Run the command as root, or set NAVSTAR_ADMIN_TOKEN. `sudo navstar ui` prints an address with the token.',
  },
  ADMIN_UNREACHABLE: {
    summary: 'The daemon does not answer',
    hint: 'Is `navstar agent` running on this host? See systemctl status navstar. Its address is set with --admin-listen.',
  },
  DRAIN_REFUSED: {
    summary: 'Services would be left without a working backend',
    hint: 'Start other instances first. A forced drain (--force) makes these services refuse connections.',
  },
  NODE_UNANSWERED: {
    summary: 'A node did not answer',
    hint: 'See navstar nodes --cluster, and try again. Nodes query each other over TCP on the gossip port.',
    effect: 'unknown',
  },
} as const
