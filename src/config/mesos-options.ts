/**
 * The options for finding the local Mesos agent and the masters, and for authenticating to them.
 */
import { readFileSync } from 'node:fs'
import { MESOS_DEFAULTS, type MesosOptions, parseMasters } from '../discovery/config.ts'
import {
  integerOption,
  readCertificates,
  readSecret,
  redactSecret,
  redactUrl,
  rejectValue,
  requireNonEmpty,
  type SectionOptions,
  type SectionParser,
} from './option.ts'

type Credential = NonNullable<MesosOptions['credential']>

export const MESOS_OPTIONS: SectionOptions<MesosOptions> = {
  agentUrl: {
    name: 'mesos',
    placeholder: 'auto|URL|none',
    redact: redactUrl,
    help: 'This node’s Mesos agent; auto: detect it; none: do not use one',
    defaultText: MESOS_DEFAULTS.agentUrl,
    parse: parseAgentUrl,
  },
  caPem: {
    name: 'mesos-ca',
    placeholder: 'FILE',
    help: 'CA certificates (PEM) for the agent and masters; default: those built into Node.js',
    example: '/etc/navstar/mesos-ca.pem',
    parse: readCertificates,
  },
  agentUids: {
    name: 'mesos-user',
    placeholder: 'USER',
    help: 'The user that this node’s Mesos agent runs as, if it is not root',
    example: 'mesos',
    parse: (text) => [parseUser(text)],
  },
  masters: {
    name: 'masters',
    placeholder: 'zk://…|http://…|FILE',
    redact: redactUrl,
    help: 'How to find the leading master: ZooKeeper, masters, Exhibitor or a master_list',
    example: 'zk://10.0.0.1:2181,10.0.0.2:2181/mesos',
    parse: parseMasters,
  },
  workDirectory: {
    name: 'mesos-work-directory',
    placeholder: 'auto|DIR|none',
    help: 'The agent’s work_dir, watched for task changes; auto: query the agent',
    defaultText: 'auto',
    parse: parseWorkDirectory,
  },
  pollIntervalMs: {
    name: 'mesos-poll-interval-ms',
    placeholder: 'MS',
    help: 'Interval between agent polls; when idle at least 1000, or 10000 if watched',
    defaultText: String(MESOS_DEFAULTS.pollIntervalMs),
    ...integerOption(10, 60_000),
  },
  maxStateBytes: {
    name: 'mesos-max-state-bytes',
    placeholder: 'BYTES',
    help: 'Maximum size of a response from the agent',
    defaultText: String(MESOS_DEFAULTS.maxStateBytes),
    ...integerOption(1024, 2 ** 31),
  },
}

/** The options for authenticating to Mesos by password or by token. The token takes precedence. */
export const MESOS_CREDENTIAL_OPTIONS: SectionOptions<{
  password: Credential
  token: Credential
}> = {
  password: {
    name: 'mesos-credential',
    placeholder: 'FILE|USER:PASSWORD',
    redact: redactSecret,
    help: 'Basic authentication for Mesos; a file must contain USER:PASSWORD',
    example: '/etc/navstar/mesos-credential',
    parse: (text) => {
      const [, user, password] =
        /^([^:]+):(.*)$/s.exec(readSecret(text)) ?? rejectValue('expected USER:PASSWORD')
      return { kind: 'basic', user: user ?? '', password: password ?? '' }
    },
  },
  token: {
    name: 'mesos-token',
    placeholder: 'FILE|TOKEN',
    redact: redactSecret,
    help: 'Bearer token for Mesos; use `dcos:TOKEN` for the DC/OS format',
    example: '/etc/navstar/mesos-token',
    parse: (text) => {
      const token = readSecret(text)
      return token.startsWith('dcos:')
        ? { kind: 'dcos', token: token.slice(5) }
        : { kind: 'bearer', token: requireNonEmpty(token) }
    },
  },
}

export function composeMesosOptions(read: SectionParser): MesosOptions {
  const { password, token } = read(MESOS_CREDENTIAL_OPTIONS)
  const credential = token ?? password
  return {
    ...MESOS_DEFAULTS,
    ...read<MesosOptions>(MESOS_OPTIONS),
    ...(credential && { credential }),
  }
}

/** Returns the id of a user, given as a number or as a name from `/etc/passwd`. */
export function parseUser(text: string): number {
  if (/^\d{1,10}$/.test(text)) return Number(text)
  const users = readFileSync('/etc/passwd', 'utf8')
    .split('\n')
    .map((line) => line.split(':'))
  const uid = users.find(([name]) => name === text)?.[2]
  return uid ? Number(uid) : rejectValue('expected a numeric user id, or a name from /etc/passwd')
}

/** Parses `auto|URL|none`. */
export function parseAgentUrl(text: string): string | undefined {
  if (text === 'none') return undefined
  if (text === 'auto') return text
  const isHttp = URL.canParse(text) && /^https?:$/.test(new URL(text).protocol)
  return isHttp ? text : rejectValue('expected an http:// or https:// URL, auto or none')
}

function parseWorkDirectory(text: string): string | undefined {
  if (text === 'none') return undefined
  return text === 'auto' || text.startsWith('/')
    ? text
    : rejectValue('expected an absolute path, auto or none')
}
