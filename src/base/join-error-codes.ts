/** The errors of `navstar init`, `navstar join`, `navstar leave`, `navstar migrate` and `navstar cluster tokens list`. See `error-codes.ts`. */
import { MIGRATION_GUIDE } from '../model/migration.ts'

const NEW_TOKEN_HINT =
  'Run `navstar cluster tokens create` on any member to get a new join command.'

export const NAT_HINT =
  'If the NAT passes no inbound connections, as on a home router, connect the hosts with a VPN such as Tailscale; see /opt/navstar/current/docs/guides/membership.md.'

export const JOIN_ERRORS = {
  JOIN_ALREADY_MEMBER: {
    summary: 'This host belongs to another cluster',
    hint: 'Nothing was changed. To take the host out of that cluster first, run `navstar leave`.',
  },
  JOIN_BEHIND_NAT: {
    summary: 'This host is behind NAT, so other hosts cannot connect to its address',
    hint: NAT_HINT,
  },
  JOIN_CLUSTER_MISMATCH: {
    summary: 'The cluster id in the token is wrong',
    hint: NEW_TOKEN_HINT,
  },
  JOIN_CONFIG_CONFLICT: {
    summary: 'This host’s configuration differs from the cluster’s',
    hint: 'Nothing was changed. Remove those options from this host’s configuration, and repeat the command.',
  },
  JOIN_INCOMPLETE: {
    summary: 'The configuration was written, but the node is not working yet',
    hint: 'The daemon keeps trying. Remove the cause and repeat the command, which then finishes the set-up.',
    effect: 'partial',
  },
  JOIN_SEED_UNREACHABLE: {
    summary: 'The node that issued the token cannot be reached',
    hint: 'Open UDP and TCP 62501 and UDP 64000 and 64001 between all hosts. If that node is down, run navstar cluster tokens create on another member.',
  },
  JOIN_TOKEN_EXPIRED: {
    summary: 'The join token has expired',
    hint: NEW_TOKEN_HINT,
  },
  JOIN_TOKEN_INVALID: {
    summary: 'The join token is not valid',
    hint: NEW_TOKEN_HINT,
  },
  JOIN_TOKEN_REVOKED: {
    summary: 'The join token was revoked',
    hint: NEW_TOKEN_HINT,
  },
  LEAVE_REFUSED: {
    summary: 'The host cannot leave its cluster in good order',
    hint: 'Nothing was changed. Remove the cause, or run `navstar leave --regardless`.',
  },
  MIGRATION_INCOMPLETE: {
    summary: 'A step of the migration from dcos-net is not complete',
    hint: 'See navstar migrate status. Remove the cause and repeat the command, or go back with navstar migrate undo.',
    effect: 'partial',
  },
  MIGRATION_NEEDED: {
    summary: 'This host has dcos-net',
    hint: `Nothing was changed. Follow ${MIGRATION_GUIDE}.`,
  },
  MIGRATION_REFUSED: {
    summary: 'This step of the migration from dcos-net would interrupt traffic',
    hint: 'Nothing was changed. See navstar migrate check and navstar migrate status.',
  },
  NOT_CONFIRMED: {
    summary: 'Nothing was changed, because the change was not confirmed',
    hint: 'To confirm it without being asked, add --yes.',
  },
  ROOT_NEEDED: {
    summary: 'The command needs root',
    hint: 'Run as root, for example with sudo.',
  },
} as const
