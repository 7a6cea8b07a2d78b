/** Runs dnsmasq on a host with systemd. */

/**
 * Returns the start of a shell command that runs dnsmasq as the transient unit `unit`, and returns
 * once it listens. Append dnsmasq's options.
 *
 * dnsmasq forks twice. Without a PID file, systemd on a busy machine can take the intermediate
 * process for the main one, and stop the unit when that process exits.
 *
 * @param netns The name of a network namespace in /run/netns. The default is the host's.
 */
export function dnsmasqCommand(unit: string, netns?: string): string {
  const pidFile = `/run/${unit}.pid`
  return [
    `systemd-run --quiet --unit=${unit} --property=Type=forking --property=PIDFile=${pidFile}`,
    ...(netns ? [`--property=NetworkNamespacePath=/run/netns/${netns}`] : []),
    `dnsmasq --conf-file=/dev/null --user=root --pid-file=${pidFile}`,
  ].join(' ')
}
