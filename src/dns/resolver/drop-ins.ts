/**
 * The configuration files that navstar installs, in addition to resolv.conf, to become the host's
 * resolver. They stop systemd-resolved from reading resolv.conf, and NetworkManager and dhclient
 * from overwriting it. A file is rewritten whenever its text differs from the text here.
 */
import { existsSync } from 'node:fs'
import { DROP_IN_NAME, getBackupPath, isFromResolved } from './resolv-conf.ts'
import { RESOLVED_LINK } from './resolved.ts'
import { PROBE_LINK_PREFIX } from './verify.ts'

/** A configuration file that navstar installs for another program. */
export interface ResolverDropIn {
  readonly path: string
  /** @param original the resolv.conf that the host would have without navstar */
  isNeeded(original: string): boolean
  /** The systemd unit to reload after this file changes. Absent if no reload is needed. */
  readonly service?: string
  text(): string
}

export const RESOLVED_DROP_IN_PATH: string = `/etc/systemd/resolved.conf.d/${DROP_IN_NAME}`

/**
 * Stops systemd-resolved from taking its global servers from navstar's resolv.conf, which would form
 * a loop. Any `Domains=` setting has that effect. This one adds to the operator's settings, and
 * matches no real name.
 *
 * **Source:** resolved.conf(5), systemd-resolved.service(8)
 */
const RESOLVED: ResolverDropIn = {
  path: RESOLVED_DROP_IN_PATH,
  isNeeded: isFromResolved,
  service: 'systemd-resolved',
  text: () => lines('[Resolve]', 'Domains=~navstar.invalid'),
}

/**
 * A NetworkManager configuration file that stops it from writing /etc/resolv.conf. NetworkManager
 * still lists its name servers in a file under /run. The setting is unnecessary on hosts that have
 * the `resolvconf` program. The file also stops NetworkManager from configuring navstar's links,
 * which would remove their addresses.
 *
 * **Source:** NetworkManager.conf(5), rc-manager
 */
const NETWORK_MANAGER: ResolverDropIn = {
  path: '/etc/NetworkManager/conf.d/zz-navstar.conf',
  isNeeded: () => existsSync('/run/NetworkManager') && !existsSync('/run/resolvconf'),
  service: 'NetworkManager',
  text: () =>
    lines(
      '[main]',
      'rc-manager=unmanaged',
      `[device-${RESOLVED_LINK}]`,
      `match-device=interface-name:${RESOLVED_LINK},interface-name:${PROBE_LINK_PREFIX}*`,
      'managed=0',
    ),
}

/**
 * A dhclient hook that stops DHCP from overwriting /etc/resolv.conf. The name servers from DHCP go
 * to navstar's backup copy of resolv.conf instead, from which navstar reads its upstreams. The hook
 * does nothing if Debian's resolvconf package is installed.
 *
 * **Source:** dhclient-script(8)
 */
const DHCLIENT: ResolverDropIn = {
  path: '/etc/dhcp/dhclient-enter-hooks.d/zz-navstar',
  isNeeded: () => existsSync('/etc/dhcp/dhclient-enter-hooks.d'),
  text: () =>
    lines(
      'if [ ! -e /etc/dhcp/dhclient-enter-hooks.d/resolvconf ]; then',
      '  make_resolv_conf() {',
      '    [ -n "$new_domain_name_servers$new_dhcp6_name_servers" ] || return 0',
      '    {',
      '      domains=$(echo $new_domain_name $new_domain_search $new_dhcp6_domain_search)',
      '      [ -z "$domains" ] || echo "search $domains"',
      '      for server in $new_domain_name_servers $new_dhcp6_name_servers; do',
      '        case $server in fe80:*) server=$server%$interface ;; esac',
      '        echo "nameserver $server"',
      '      done',
      `    } >${getBackupPath()}.new`,
      `    mv ${getBackupPath()}.new ${getBackupPath()}`,
      '  }',
      'fi',
    ),
}

/**
 * A marker file that records that the operator has made navstar the host's DNS resolver. It remains
 * even if another program overwrites resolv.conf.
 */
export const MARKER_PATH = '/etc/resolv.conf.by-navstar'

const MARKER: ResolverDropIn = {
  path: MARKER_PATH,
  isNeeded: () => true,
  text: () => lines('# While this file exists, navstar repairs /etc/resolv.conf.'),
}

/**
 * The files that make navstar the host's resolver, in the order in which they are written.
 * resolv.conf is written last.
 */
export const DROP_INS: readonly ResolverDropIn[] = [RESOLVED, NETWORK_MANAGER, DHCLIENT, MARKER]

function lines(...all: readonly string[]): string {
  return ['# Written by navstar. To remove it: navstar host resolver uninstall', ...all, ''].join(
    '\n',
  )
}
